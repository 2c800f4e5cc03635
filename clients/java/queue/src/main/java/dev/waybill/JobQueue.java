package dev.waybill;

import java.lang.reflect.Type;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.BiConsumer;

/** A queue, with the handlers, schedules and hooks that this process has for it. */
public final class JobQueue {
  /** Runs around each attempt, in the job's thread. */
  @FunctionalInterface
  public interface Hook {
    /** Must call {@code next} once, which has the handler's result or exception. */
    void around(Job job, Callable<Object> next) throws Exception;
  }

  final RemoteQueue remote;
  final String outboxSchema;
  final Map<String, Binding<?>> handlers = new ConcurrentHashMap<>();
  final Map<String, Schedule> schedules = new ConcurrentHashMap<>();
  final List<Hook> jobHooks = new CopyOnWriteArrayList<>();
  final List<BiConsumer<String, Map<String, String>>> sendHooks = new CopyOnWriteArrayList<>();

  JobQueue(RemoteQueue remote, String outboxSchema) {
    this.remote = remote;
    this.outboxSchema = outboxSchema;
  }

  /** Returns the queue's name. */
  public String name() {
    return remote.name;
  }

  /**
   * Declares a function. Its arguments are one JSON object, such as a record, and its result is any
   * JSON value. {@code Void.class} stands for none.
   */
  public <A, R> JobFunction<A, R> job(String name, Class<A> arguments, Class<R> result) {
    return job(name, (Type) arguments, result);
  }

  /** Declares a function whose arguments have a generic type, such as {@code Page<Video>}. */
  public <A, R> JobFunction<A, R> job(String name, Type arguments, Class<R> result) {
    return new JobFunction<>(this, Checks.name(name), arguments, result, call -> call);
  }

  /** Adds a schedule to the code of this queue's workers. It ends when no worker has it. */
  public void schedule(Schedule schedule) {
    if (schedule.call.queue.remote.connection != remote.connection) {
      throw new IllegalArgumentException("a schedule's job needs the same client as its queue");
    }
    if (schedules.putIfAbsent(Checks.name(schedule.name), schedule) != null) {
      throw new IllegalStateException(
          "queue " + name() + " has a schedule " + schedule.name + " already; give each a name");
    }
  }

  /** Creates or replaces a schedule at the server. It lasts until it is deleted. */
  public void putSchedule(Schedule schedule) {
    if (schedule.call.queue != this) {
      throw new IllegalArgumentException(
          "the job belongs to queue " + schedule.call.queue.name() + "; schedule it there");
    }
    String path = "/" + Connection.escape(schedule.name);
    remote.connection.call(() -> remote.requestSchedules("PUT", path, schedule.settings));
  }

  /** Deletes a schedule of {@link #putSchedule}. Returns false if there was none. */
  public boolean deleteSchedule(String name) {
    String path = "/" + Connection.escape(name);
    return remote
        .connection
        .call(() -> remote.requestSchedules("DELETE", path, Json.object()))
        .path("deleted")
        .asBoolean();
  }

  /**
   * Lets no further job start, while sends and running jobs go on. The queue must exist. Like
   * {@link #resume} and {@link #delete}, it needs the permission MANAGE.
   */
  public void pause() {
    remote.connection.call(() -> remote.manage("pause", Json.object()));
  }

  /** Lets jobs start again. */
  public void resume() {
    remote.connection.call(() -> remote.manage("resume", Json.object()));
  }

  /** Holds one tenant: none of its jobs starts, while those of the others do. */
  public void pauseTenant(String tenant) {
    manageTenant("pause", tenant);
  }

  /** Ends the hold of one tenant. It does not end a pause of the whole queue. */
  public void resumeTenant(String tenant) {
    manageTenant("resume", tenant);
  }

  private void manageTenant(String verb, String tenant) {
    // A variable that happens to be unset must not pause every tenant.
    Objects.requireNonNull(tenant, "tenant");
    remote.connection.call(() -> remote.manage(verb, Json.object().put("tenant", tenant)));
  }

  /**
   * Deletes the queue with all its jobs and results, if it exists. Stop its workers and senders
   * first, because their next call creates it again.
   */
  public void delete() {
    remote.delete();
  }

  /** Adds a hook around each attempt. The first is the outermost. */
  public void aroundJob(Hook hook) {
    jobHooks.add(hook);
  }

  /** Adds a hook that gets the function's name before each send, and may change the metadata. */
  public void beforeSend(BiConsumer<String, Map<String, String>> hook) {
    sendHooks.add(hook);
  }
}
