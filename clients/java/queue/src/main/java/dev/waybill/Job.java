package dev.waybill;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.time.Instant;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;

/** One attempt of a job, as its handler sees it. Any thread may use it while the handler runs. */
public final class Job {
  static final ThreadLocal<Job> CURRENT = new ThreadLocal<>();
  private static final String DEPTH = "waybill-depth";
  private static final int DEPTH_MAX = 8;
  private static final long PROGRESS_INTERVAL_MS = 250;

  final JobQueue queue;
  final JsonNode message;
  final Waits waits = new Waits();
  final OutputWriter output;
  private final Reports reports;
  private final List<Runnable> commits = new CopyOnWriteArrayList<>();

  /** Checkpoints are stored one after another, so a repeated one never replaces a newer one. */
  private final Object saving = new Object();

  private volatile Checkpoint checkpoint;
  private volatile Stopped.Reason stopReason;
  private Thread thread;
  private ObjectNode unsentProgress;
  private boolean isReporting;

  Job(JobQueue queue, JsonNode message, Reports reports) {
    this.queue = queue;
    this.message = message;
    this.reports = reports;
    output = new OutputWriter(reports.connection, message);
    checkpoint = Checkpoint.read(message.path("checkpoint").textValue());
  }

  /** Returns the id, which is the same in every attempt. */
  public String id() {
    return message.path("messageId").asText();
  }

  /** Returns the name of the job's function. */
  public String function() {
    return message.path("tag").asText();
  }

  /** Returns the number of this attempt, from 1. */
  public int attempt() {
    return message.path("deliveryAttempt").asInt();
  }

  /** Returns whether no retry follows a failure. */
  public boolean isLastAttempt() {
    return message.path("lastAttempt").asBoolean();
  }

  /** Returns the sender's option of this name. */
  public Optional<String> tenant() {
    return property("tenant");
  }

  /** Returns the texts that the sender and its hooks have added. */
  public Map<String, String> metadata() {
    return Collections.unmodifiableMap(Call.metadataOf(message.path("properties")));
  }

  /** Returns the time for which a schedule has planned the job. */
  public Optional<Instant> tick() {
    return property("waybill-tick").map(Instant::parse);
  }

  /** Returns why the job must stop, if it must. Its thread is then interrupted too. */
  public Optional<Stopped.Reason> stopReason() {
    return Optional.ofNullable(stopReason);
  }

  /** Returns the last saved value, also that of an earlier attempt. */
  public <T> Optional<T> checkpoint(Class<T> type) {
    return Optional.ofNullable(checkpoint.value()).map(value -> Json.read(value, type));
  }

  /** Stores a checkpoint, even after an interrupt. It then throws {@link Stopped} if it must. */
  public void save(Object value) {
    waits.throwIfMet();
    synchronized (saving) {
      Checkpoint next = new Checkpoint(Json.text(value), checkpoint.state());
      commit();
      ObjectNode report = Json.object().put("checkpoint", next.write());
      Stopped.Reason refusal = Threads.join(reports.extend(message, report, Connection.FOR_EVER));
      if (refusal == null) {
        checkpoint = next;
      } else {
        stop(refusal);
      }
    }
    throwIfStopped();
  }

  /**
   * Lets a hook commit its transaction before each checkpoint, and before {@link #gather} sends. If
   * {@code commit} throws, nothing is stored.
   */
  public void beforeSave(Runnable commit) {
    commits.addFirst(commit);
  }

  /**
   * Throws {@link Fail} for a result that cannot be stored. A handler that commits a transaction of
   * its own calls it first.
   */
  public void checkResult(Object result) {
    Json.result(result);
  }

  /** Reports a fraction from 0 to 1. It never blocks, so call it as often as you like. */
  public void progress(double fraction) {
    progress(fraction, null);
  }

  /** Reports a fraction and a short text. */
  public synchronized void progress(double fraction, String text) {
    if (fraction >= 2) {
      Log.warnRarely("job.progress takes a fraction from 0 to 1, not a percentage");
    }
    unsentProgress = Json.object().put("text", text == null ? null : Json.wellFormed(text));
    // A percentage would show the job as done.
    if (fraction < 2) {
      unsentProgress.put("fraction", Math.clamp(fraction, 0, 1));
    }
    if (!isReporting) {
      sendProgress();
    }
  }

  /** Adds text to the job's output. It never blocks. Long output loses its middle. */
  public void write(String text) {
    output.write(String.valueOf(text));
  }

  /**
   * Runs children, and returns the result of each call. Until all have ended, it throws {@link
   * Snooze}, and the handler later runs again from its top. It must then pass the same calls, in
   * any order.
   *
   * @throws JobFailedException for the first child that has not succeeded
   */
  public <R> List<R> gather(String name, List<Call<R>> calls) {
    return gatherSettled(name, calls).stream().map(Run::endedResult).toList();
  }

  /**
   * Like {@link #gatherSettled}, for a list that changes from run to run. Only the run that begins
   * the join gets the calls from {@code maker}, and all must be calls of {@code function}.
   */
  public <A, R> List<Child<A, R>> gather(
      String name, JobFunction<A, R> function, Callable<List<Call<R>>> maker) throws Exception {
    return Join.gather(this, name, function, maker);
  }

  /** Like {@link #gather}, but returns the ended children, whether or not they have succeeded. */
  public <R> List<Run<R>> gatherSettled(String name, List<Call<R>> calls) {
    return Join.gather(this, name, calls);
  }

  /** Returns whether a join has thrown {@link Snooze}, which is then the outcome of this run. */
  public boolean awaitsChildren() {
    return waits.isMet();
  }

  /** Makes the job's own work durable. As hooks end, the innermost goes first. */
  void commit() {
    commits.forEach(Runnable::run);
  }

  Optional<String> property(String name) {
    return Optional.ofNullable(message.path("properties").path(name).textValue());
  }

  /**
   * Returns the property that marks a running job's send, for which a full queue has room. Throws
   * the wait that the job has met.
   */
  static Map<String, String> nextDepth() {
    Job sender = CURRENT.get();
    if (sender == null) {
      return Map.of();
    }
    sender.waits.throwIfMet();
    int depth = sender.message.path("properties").path(DEPTH).asInt();
    return Map.of(DEPTH, String.valueOf(Math.clamp(depth, 0, DEPTH_MAX - 1) + 1));
  }

  synchronized void enter() {
    thread = Thread.currentThread();
    CURRENT.set(this);
  }

  /** A late stop must not interrupt the thread's next job. */
  synchronized void leave() {
    thread = null;
    CURRENT.remove();
    Thread.interrupted();
  }

  /** Only the first stop interrupts, so that a repeated one does not break a cleanup. */
  synchronized void stop(Stopped.Reason reason) {
    if (stopReason == null) {
      stopReason = reason;
      interrupt();
    }
  }

  synchronized void interrupt() {
    if (thread != null) {
      thread.interrupt();
    }
  }

  /** Returns whether the handler is in {@code System.exit}, from which it never returns. */
  synchronized boolean isExiting() {
    return thread != null
        && Arrays.stream(thread.getStackTrace())
            .filter(frame -> frame.getClassName().equals(Runtime.class.getName()))
            .anyMatch(frame -> frame.getMethodName().equals("exit"));
  }

  void throwIfStopped() {
    if (stopReason != null) {
      throw new Stopped(stopReason);
    }
  }

  private synchronized void sendProgress() {
    isReporting = unsentProgress != null && thread != null;
    if (!isReporting) {
      return;
    }
    ObjectNode report = Json.object().set("progress", unsentProgress);
    unsentProgress = null;
    reports
        .extend(message, report, 0)
        .whenComplete(
            (refusal, error) -> {
              if (refusal != null) {
                stop(refusal);
              }
              Threads.after(PROGRESS_INTERVAL_MS, this::sendProgress);
            });
  }
}
