package dev.waybill;

import java.time.Duration;
import java.util.Arrays;
import java.util.List;

/** Runs the jobs of some queues, each on a thread of its own. It keeps the process alive. */
public final class Worker implements AutoCloseable {
  private static final int CONCURRENCY_MAX = 100_000;
  private static final int QUEUES_MAX = 1024;

  private final Dispatcher dispatcher;
  private final Thread thread;

  private Worker(Dispatcher dispatcher) {
    this.dispatcher = dispatcher;
    thread = new Thread(dispatcher::run, "waybill-worker");
    thread.setDaemon(false);
  }

  /** Begins the settings of a worker. Its queues must have the same client. */
  public static Builder builder(JobQueue... queues) {
    List<JobQueue> served = Arrays.stream(queues).distinct().toList();
    long clients = served.stream().map(queue -> queue.remote.connection).distinct().count();
    if (clients != 1 || served.size() > QUEUES_MAX) {
      throw new IllegalArgumentException(
          "a worker needs 1 to " + QUEUES_MAX + " queues of one client; start one for each client");
    }
    return new Builder(served);
  }

  /** Returns whether the server knows this worker to be alive. */
  public boolean isConnected() {
    return dispatcher.session.isConnected();
  }

  /**
   * Waits until the worker has ended: after {@link #close}, or because its pod is deleted.
   *
   * @throws WaybillException if the server has refused the worker, or all its slots are stuck
   */
  public void await() throws InterruptedException {
    thread.join();
    Throwable failure = dispatcher.failure.get();
    if (failure instanceof WaybillException known) {
      throw known.inThisThread();
    }
    if (failure != null) {
      throw new WaybillException("the worker has failed: " + failure, failure);
    }
  }

  /**
   * Takes no new jobs, and waits for the running ones. The drain timeout, or an interrupt of the
   * caller, stops them instead. They then resume on other workers, without using an attempt. In a
   * handler, it does not wait.
   */
  @Override
  public void close() {
    dispatcher.drain();
    if (Job.CURRENT.get() != null) {
      // A handler that closes its worker would wait for itself.
      return;
    }
    boolean wasInterrupted = false;
    while (thread.isAlive()) {
      try {
        thread.join();
      } catch (InterruptedException error) {
        wasInterrupted = true;
        dispatcher.stopJobs();
      }
    }
    if (wasInterrupted) {
      Thread.currentThread().interrupt();
    }
  }

  /** The settings of a worker. */
  public static final class Builder {
    private final List<JobQueue> queues;
    private Integer concurrency;
    private long drainTimeoutMs = Connection.FOR_EVER;
    private Long stopTimeoutMs;

    private Builder(List<JobQueue> queues) {
      this.queues = queues;
    }

    /** Sets the jobs at once, over all queues. The default is WAYBILL_CONCURRENCY, or else 1. */
    public Builder concurrency(int jobs) {
      if (jobs < 1 || jobs > CONCURRENCY_MAX) {
        throw new IllegalArgumentException("concurrency must be from 1 to " + CONCURRENCY_MAX);
      }
      concurrency = jobs;
      return this;
    }

    /** Stops the jobs that still run this long after the worker has begun to close. */
    public Builder drainTimeout(Duration time) {
      drainTimeoutMs = Checks.milliseconds("drainTimeout", time);
      return this;
    }

    /** Sets the time for a job to end after its timeout or cancel, by default a job timeout. */
    public Builder stopTimeout(Duration time) {
      stopTimeoutMs = Checks.milliseconds("stopTimeout", time);
      return this;
    }

    /** Starts a worker and returns at once. The worker waits for a server that is away. */
    public Worker start() {
      Worker worker = build();
      worker.thread.start();
      return worker;
    }

    /** Works until SIGTERM or Ctrl-C, and holds up the JVM's exit until the jobs have finished. */
    public void run() throws InterruptedException {
      try (Worker worker = build()) {
        Runtime.getRuntime().addShutdownHook(new Thread(worker::close, "waybill-shutdown"));
        worker.thread.start();
        worker.await();
      }
    }

    private Worker build() {
      int jobs =
          concurrency != null
              ? concurrency
              : Checks.variable("WAYBILL_CONCURRENCY", 1, 1, CONCURRENCY_MAX);
      return new Worker(
          new Dispatcher(queues, new Dispatcher.Settings(jobs, drainTimeoutMs, stopTimeoutMs)));
    }
  }
}
