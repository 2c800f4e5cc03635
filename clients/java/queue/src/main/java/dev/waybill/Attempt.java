package dev.waybill;

import com.fasterxml.jackson.databind.exc.UnrecognizedPropertyException;
import java.util.List;
import java.util.concurrent.Callable;

/** Runs a job's hooks and its handler, and decides the outcome. */
final class Attempt {
  private final Job job;
  private String result;

  private Attempt(Job job) {
    this.job = job;
  }

  /** Returns null if the end of the session is to release the job. */
  static Outcome run(Job job) {
    Binding<?> binding = job.queue.handlers.get(job.function());
    if (binding == null) {
      String hint = job.function().isEmpty() ? " (a job's tag names its function)" : "";
      return leaveToOthers(job, "no handler for \"" + job.function() + "\"" + hint);
    }
    Outcome outcome;
    job.enter();
    try {
      job.throwIfStopped();
      Callable<Object> handler;
      try {
        handler = binding.bind(job.message.path("body").asText(), job);
      } catch (UnrecognizedPropertyException error) {
        String argument = error.getPropertyName();
        return leaveToOthers(job, "no " + job.function() + " with the argument " + argument);
      }
      Attempt attempt = new Attempt(job);
      List<JobQueue.Hook> hooks = List.copyOf(job.queue.jobHooks);
      Traces.within(job.message, () -> attempt.surround(hooks, handler)).call();
      outcome = Outcome.success(attempt.result);
    } catch (Throwable error) {
      outcome = Outcome.of(error);
    } finally {
      job.leave();
    }
    boolean isWaiting = job.waits.isMet();
    // After a stop, the server decides whether a late success counts.
    if (outcome.isAck() && !isWaiting) {
      return outcome;
    }
    if (job.stopReason().isPresent()) {
      return Outcome.afterStop(job.stopReason().get());
    }
    return isWaiting ? Outcome.waitFor(job.waits.unfinished()) : outcome;
  }

  private static Outcome leaveToOthers(Job job, String lack) {
    String error = "a worker of " + job.queue.name() + " has " + lack;
    Log.warnRarely(error + ", and leaves the job to others for ten minutes");
    return Outcome.unknown(error);
  }

  private Object surround(List<JobQueue.Hook> hooks, Callable<Object> handler) throws Exception {
    if (hooks.isEmpty()) {
      try {
        return encode(handler.call());
      } finally {
        // A hook that holds a transaction must see the wait that the handler has caught.
        job.waits.throwIfMet();
      }
    }
    Next next = new Next(() -> surround(hooks.subList(1, hooks.size()), handler));
    hooks.get(0).around(job, next);
    return next.outcome();
  }

  /** A hook that holds a transaction must see this failure too before it commits. */
  private Object encode(Object value) {
    result = Json.result(value);
    return value;
  }

  /**
   * Remembers what the inner code has done, so that a hook cannot turn a failure into a success.
   */
  private static final class Next implements Callable<Object> {
    private final Callable<Object> inner;
    private boolean wasCalled;
    private Object value;
    private Throwable thrown;

    Next(Callable<Object> inner) {
      this.inner = inner;
    }

    @Override
    public Object call() throws Exception {
      if (wasCalled) {
        throw new IllegalStateException("a hook has called next twice; call it once");
      }
      wasCalled = true;
      try {
        value = inner.call();
      } catch (Exception | Error error) {
        thrown = error;
      }
      return outcome();
    }

    Object outcome() throws Exception {
      if (!wasCalled) {
        throw new IllegalStateException("a hook has not called next; call it, or throw");
      }
      if (thrown instanceof Error error) {
        throw error;
      }
      if (thrown instanceof Exception error) {
        throw error;
      }
      return value;
    }
  }
}
