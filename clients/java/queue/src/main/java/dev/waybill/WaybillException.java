package dev.waybill;

/** The base of the exceptions that calls to the server throw. */
public class WaybillException extends RuntimeException {
  private static final long serialVersionUID = 1;

  WaybillException(String message, Throwable cause) {
    super(message, cause);
  }

  /** Returns an exception with the stack of a thread that has waited for another one. */
  WaybillException inThisThread() {
    return this;
  }
}
