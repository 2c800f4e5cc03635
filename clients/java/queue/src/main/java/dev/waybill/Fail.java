package dev.waybill;

/** Throw it to fail the job without a retry. */
public final class Fail extends RuntimeException {
  private static final long serialVersionUID = 1;

  /** Takes the job's error. */
  public Fail(String message) {
    super(message);
  }

  /** Takes the job's error, and a cause that is stored with it. */
  public Fail(String message, Throwable cause) {
    super(message, cause);
  }
}
