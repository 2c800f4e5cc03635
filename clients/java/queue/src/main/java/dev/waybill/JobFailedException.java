package dev.waybill;

/** The job has ended without a success. A handler that lets this pass fails without a retry. */
public final class JobFailedException extends WaybillException {
  private static final long serialVersionUID = 1;

  private final transient Status status;

  JobFailedException(Status status) {
    super(describe(status), null);
    this.status = status;
  }

  /** Returns the job's last status, with its state and its error. */
  public Status status() {
    return status;
  }

  private static String describe(Status status) {
    String error = status.error().map(text -> ": " + text).orElse("");
    return "job " + status.id() + " has ended as " + Json.nameOf(status.state()) + error;
  }
}
