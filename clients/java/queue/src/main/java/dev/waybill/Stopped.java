package dev.waybill;

/** The job must stop. Let this exception pass, after any cleanup. */
public final class Stopped extends RuntimeException {
  private static final long serialVersionUID = 1;

  /** Why a job must stop. */
  public enum Reason {
    /** Somebody has cancelled the job. */
    CANCELLED("it was cancelled"),
    /** The job has reached its job timeout or its stall timeout. */
    TIMEOUT("it has reached its job timeout or stall timeout"),
    /** The server has taken the job from this worker. */
    LOST("this worker has lost its lease"),
    /** The worker is shutting down, and the job will resume on another one. */
    SHUTDOWN("its worker is shutting down");

    private final String explanation;

    Reason(String explanation) {
      this.explanation = explanation;
    }

    static Reason of(String name) {
      return switch (name) {
        case "cancelled" -> CANCELLED;
        case "timeout" -> TIMEOUT;
        default -> LOST;
      };
    }
  }

  private final Reason reason;

  Stopped(Reason reason) {
    super("the job must stop: " + reason.explanation);
    this.reason = reason;
  }

  /** Returns why the job must stop. */
  public Reason reason() {
    return reason;
  }
}
