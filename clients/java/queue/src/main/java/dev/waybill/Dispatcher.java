package dev.waybill;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import org.slf4j.MDC;

/** The inside of a worker: it receives jobs, runs each on a thread, and stops them when it must. */
final class Dispatcher implements Session.Owner, NextJobs.Intake {
  /** The time that a stopped job has for its cleanup. */
  private static final long CLEANUP_MS = 10_000;

  /** A report to a broker that is down must not hold up the jobs of the others. */
  private static final long REPORT_WAIT_MS = 1000;

  private static final long STOP_BEFORE_END_MS = 15_000;
  private static final long FIRST_LIST_MS = 1000;
  private static final long EXIT_CHECK_MS = 1000;
  private static final int RECEIVES_MAX = 8;

  /** A {@code stopTimeoutMs} of null stands for a further job timeout. */
  record Settings(int concurrency, long drainTimeoutMs, Long stopTimeoutMs) {}

  private interface Task {
    void run() throws InterruptedException;
  }

  final Session session;
  final AtomicReference<Throwable> failure = new AtomicReference<>();
  private final Map<String, JobQueue> queues = new HashMap<>();
  private final List<ScheduleList> lists;
  private final Settings settings;
  private final Slots slots;
  private final NextJobs nextJobs;
  private final Reports reports;
  private final ExecutorService threads =
      Executors.newCachedThreadPool(Threads.named("waybill-job"));

  /** The jobs that have ended, and whose outcomes are on their way to the server. */
  private final Set<Job> unconfirmed = ConcurrentHashMap.newKeySet();

  private final AtomicBoolean isStopping = new AtomicBoolean();
  private volatile Future<?> lastAck = CompletableFuture.completedFuture(null);
  private volatile Future<?> drainTimer = CompletableFuture.completedFuture(null);

  Dispatcher(List<JobQueue> served, Settings settings) {
    this.settings = settings;
    served.forEach(queue -> queues.put(queue.name(), queue));
    session =
        new Session(served.stream().map(queue -> queue.remote).toList(), settings.concurrency());
    lists = served.stream().map(queue -> new ScheduleList(queue, session.name)).toList();
    slots = new Slots(settings.concurrency());
    Connection connection = served.get(0).remote.connection;
    nextJobs = new NextJobs(connection, session, slots, this);
    reports = new Reports(connection, nextJobs);
  }

  /** Works until a drain has ended. */
  void run() {
    spawn(this::start);
    spawn(this::failExitingJobs);
    slots.drained.join();
    drainTimer.cancel(false);
    reports.close();
    threads.shutdownNow();
    Threads.finish(
        () -> {
          // A receive that outlived the session could lease a job to nobody.
          threads.awaitTermination(REPORT_WAIT_MS, TimeUnit.MILLISECONDS);
          session.close();
          return null;
        });
    Log.LOGGER.info("worker {} has stopped", session.name);
  }

  /** Takes no new jobs, and lets the running ones finish. */
  void drain() {
    if (endIntake() && !slots.drained.isDone()) {
      Log.LOGGER.info("worker {} finishes its running jobs", session.name);
      drainTimer = Threads.after(settings.drainTimeoutMs(), this::stopJobs);
    }
  }

  /** Stops the running jobs, which then resume on other workers. */
  void stopJobs() {
    endIntake();
    if (isStopping.getAndSet(true)) {
      return;
    }
    slots.atLeast(Slots.Condition.RUNNING).forEach(job -> job.stop(Stopped.Reason.SHUTDOWN));
    Threads.after(
        CLEANUP_MS,
        () -> {
          if (!slots.drained.isDone()) {
            logLeftJobs();
            slots.drained.complete(null);
          }
        });
  }

  private void logLeftJobs() {
    // A job that has failed keeps its slot for a moment.
    if (!unconfirmed.containsAll(slots.atLeast(Slots.Condition.RUNNING))) {
      Log.LOGGER.warn("some jobs have not ended in time, and will run again");
    }
    for (Job job : unconfirmed) {
      Log.LOGGER.warn(
          "job {} has ended, but the server has not confirmed its outcome,"
              + " so it may run again or fail",
          job.id());
    }
  }

  @Override
  public int stuckSlots() {
    return slots.atLeast(Slots.Condition.STUCK).size();
  }

  @Override
  public boolean isBusy() {
    return slots.isBusy();
  }

  @Override
  public void onEvent(String event, JsonNode data) {
    if (event.equals("stop")) {
      stop(data.path("delivery").asText(), Stopped.Reason.of(data.path("reason").asText()));
    } else if (event.equals("drain")) {
      drain();
    } else if (event.equals("ending")) {
      Threads.after(data.path("inMs").asLong() - STOP_BEFORE_END_MS, this::stopJobs);
    }
  }

  @Override
  public void onReopening() {
    lists.forEach(ScheduleList::wake);
  }

  @Override
  public void onRefusal(RejectedException error) {
    fail(error);
  }

  /** Returns false if the drain has begun earlier. */
  private boolean endIntake() {
    boolean isNew = slots.drain();
    lists.forEach(ScheduleList::wake);
    return isNew;
  }

  private void start() throws InterruptedException {
    for (JobQueue queue : queues.values()) {
      Connection.repeat(Connection.FOR_EVER, queue.remote::create);
      if (queue.handlers.isEmpty() && queue.schedules.isEmpty()) {
        Log.LOGGER.warn("a worker of {} has no handlers; add them first", queue.name());
      }
    }
    // The first list cancels the waiting jobs of schedules that this code has dropped or changed.
    CountDownLatch firstLists = new CountDownLatch(queues.size());
    lists.forEach(list -> spawn(() -> stateSchedules(list, firstLists)));
    firstLists.await(FIRST_LIST_MS, TimeUnit.MILLISECONDS);
    spawn(() -> session.hold(this));
    session.awaitOpen();
    for (String queue : queues.keySet()) {
      Log.LOGGER.info("worker {} works on queue {}", session.name, queue);
    }
    int receives = Math.min((settings.concurrency() - 1) / Slots.RECEIVE_JOBS + 1, RECEIVES_MAX);
    for (int index = 0; index < receives; index++) {
      spawn(this::receive);
    }
  }

  /** A worker may finish its last job hours after a deploy, and no longer speaks for the code. */
  private void stateSchedules(ScheduleList list, CountDownLatch firstLists)
      throws InterruptedException {
    long pauseMs = list.state();
    firstLists.countDown();
    list.pause(pauseMs);
    while (!slots.isDraining()) {
      list.restateDueSettings();
      if (!slots.isDraining()) {
        list.pause(list.state());
      }
    }
    list.withdraw();
  }

  private void receive() throws InterruptedException {
    for (int count = slots.reserve(); count > 0; count = slots.reserve()) {
      Future<?> earlierAck = lastAck;
      JsonNode messages = session.receive(count);
      // A new job may kill the process, and must not take a finished one with it.
      awaitBriefly(earlierAck);
      fill(count, messages);
    }
  }

  @Override
  public void fill(int count, JsonNode messages) {
    List<Job> jobs = new ArrayList<>();
    for (JsonNode message : messages) {
      jobs.add(new Job(queues.get(message.path("topic").asText()), message, reports));
    }
    if (slots.fill(count, jobs)) {
      jobs.forEach(this::begin);
    } else {
      // A drain lets its polls end: the jobs of an aborted one could stay leased for hours.
      jobs.forEach(job -> report(job, Outcome.snooze(0)));
    }
  }

  @Override
  public void repeat(int count, String attemptId) {
    try {
      spawn(
          () -> {
            Future<?> earlierAck = lastAck;
            JsonNode messages = session.receive(count, 0, attemptId);
            awaitBriefly(earlierAck);
            fill(count, messages);
          });
    } catch (OutOfMemoryError | RejectedExecutionException error) {
      // The end of the session releases the jobs.
      fail(error);
    }
  }

  /** A process at its limit of threads returns the job, or its drain would wait for ever. */
  private void begin(Job job) {
    try {
      spawn(() -> process(job));
    } catch (OutOfMemoryError error) {
      fail(error);
      report(job, Outcome.snooze(0));
      slots.release(job);
    }
  }

  private void process(Job job) throws InterruptedException {
    Future<?> lastWords = null;
    try {
      Outcome outcome = Attempt.run(job);
      if (outcome != null) {
        unconfirmed.add(job);
      }
      lastWords = job.output.close();
      if (lastWords != null) {
        // A broker that is down must not keep the worker from the jobs of the others.
        slots.addUnsettled(1);
        Threads.after(REPORT_WAIT_MS, () -> slots.release(job));
        job.output.await(lastWords);
      }
      if (outcome == null) {
        return;
      }
      if (outcome.isAck()) {
        lastAck = report(job, outcome);
      } else {
        // The server should know of a failure before it chooses this worker's next job.
        awaitBriefly(report(job, outcome));
      }
    } finally {
      // The thread's next job must not log as this one's user or tenant.
      MDC.clear();
      slots.release(job);
      if (lastWords != null) {
        slots.addUnsettled(-1);
      }
    }
  }

  private Future<?> report(Job job, Outcome outcome) {
    slots.addUnsettled(1);
    if (outcome.isAck()) {
      nextJobs.keep(job);
    }
    CompletableFuture<?> settled = reports.settle(job, outcome);
    return settled.handle(
        (reason, error) -> {
          if (error != null) {
            fail(error.getCause() == null ? error : error.getCause());
          }
          unconfirmed.remove(job);
          slots.addUnsettled(-1);
          return null;
        });
  }

  private void stop(String delivery, Stopped.Reason reason) {
    Job job = slots.find(delivery, reason);
    if (job == null || !slots.advance(job, Slots.Condition.STOPPED)) {
      return;
    }
    job.stop(reason);
    long graceMs = graceMs(job);
    Threads.after(Math.min(graceMs, CLEANUP_MS), () -> onIgnoredStop(job, graceMs));
  }

  /** Many sound handlers never look for an interrupt. They may still succeed late, or clean up. */
  private long graceMs(Job job) {
    if (settings.stopTimeoutMs() != null) {
      return settings.stopTimeoutMs();
    }
    long queuesMs = job.queue.remote.jobTimeoutMs();
    long ownMs = job.message.at("/properties/WAYBILL_JOB_TIMEOUT_MS").asLong(queuesMs);
    return Math.max(Math.min(ownMs, queuesMs), CLEANUP_MS);
  }

  private void onIgnoredStop(Job job, long graceMs) {
    if (slots.advance(job, Slots.Condition.HUNG)) {
      Log.LOGGER.warn(
          "job {} ignores its stop; no job takes its place until it returns, so let"
              + " InterruptedException pass, or check job.stopReason()",
          job.id());
      long restMs = Math.max(graceMs - CLEANUP_MS, 0);
      Threads.after(restMs, job::interrupt);
      Threads.after(restMs + CLEANUP_MS, () -> onStuck(job));
    }
  }

  private void onStuck(Job job) {
    if (slots.advance(job, Slots.Condition.STUCK)) {
      report(job, Outcome.stuck());
      if (stuckSlots() >= settings.concurrency()) {
        String problem = "the worker has only stuck jobs, the latest " + job.id();
        fail(new WaybillException(problem + "; make them obey an interrupt, and restart", null));
      }
    }
  }

  /**
   * {@code System.exit} waits for the shutdown hook, whose drain would wait for the job that has
   * called it. The JVM has no event for a call during a shutdown, so a drain looks at the stacks.
   */
  private void failExitingJobs() throws InterruptedException {
    slots.awaitDrain();
    while (!slots.drained.isDone()) {
      for (Job job : slots.atLeast(Slots.Condition.RUNNING)) {
        if (job.isExiting()) {
          failExitingJob(job);
        }
      }
      Thread.sleep(EXIT_CHECK_MS);
    }
  }

  /** It uses an attempt, or the job would end one worker after another for ever. */
  private void failExitingJob(Job job) {
    // The drain must not end between the next two steps.
    slots.addUnsettled(1);
    if (slots.advance(job, Slots.Condition.HUNG)) {
      report(job, Outcome.failure("the job has called System.exit; throw instead", true));
    }
    slots.addUnsettled(-1);
  }

  private void fail(Throwable error) {
    if (!slots.drained.isDone() && failure.compareAndSet(null, error)) {
      Log.LOGGER.error("worker {} finishes its jobs and stops", session.name, error);
      drain();
    }
  }

  private void spawn(Task task) {
    threads.execute(
        () -> {
          try {
            task.run();
          } catch (InterruptedException | RuntimeException | Error error) {
            // At the worker's end, all its tasks are interrupted, which is no failure.
            fail(error);
          }
        });
  }

  private static void awaitBriefly(Future<?> report) throws InterruptedException {
    try {
      report.get(REPORT_WAIT_MS, TimeUnit.MILLISECONDS);
    } catch (ExecutionException | TimeoutException error) {
      Log.LOGGER.debug("a report is late", error);
    }
  }
}
