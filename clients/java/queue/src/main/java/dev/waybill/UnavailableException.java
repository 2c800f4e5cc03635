package dev.waybill;

/** The server was unreachable, full or overloaded. The call may have taken effect. */
public final class UnavailableException extends WaybillException {
  private static final long serialVersionUID = 1;

  /** Whether this one try has certainly changed nothing. */
  final boolean wasRefused;

  UnavailableException(String message, boolean wasRefused, Throwable cause) {
    super(message, cause);
    this.wasRefused = wasRefused;
  }

  @Override
  WaybillException inThisThread() {
    return new UnavailableException(getMessage(), wasRefused, getCause());
  }
}
