package dev.waybill;

/** The server has refused the call, and would refuse it again. */
public final class RejectedException extends WaybillException {
  private static final long serialVersionUID = 1;

  final int status;
  private final String code;
  private final String reason;

  RejectedException(String code, String message) {
    this(code, message, 0, "");
  }

  RejectedException(String code, String message, int status, String reason) {
    super(message, null);
    this.code = code;
    this.status = status;
    this.reason = reason;
  }

  /** Returns a stable name, such as {@code FORBIDDEN}. */
  public String code() {
    return code;
  }

  boolean isQueueMissing() {
    return code.equals("TOPIC_NOT_FOUND") || code.equals("CONSUMER_GROUP_NOT_FOUND");
  }

  /** Returns why a job must stop whose report was refused, or null if it may go on. */
  Stopped.Reason stopReason() {
    return status == 409 || isQueueMissing() ? Stopped.Reason.of(reason) : null;
  }

  @Override
  WaybillException inThisThread() {
    return new RejectedException(code, getMessage(), status, reason);
  }
}
