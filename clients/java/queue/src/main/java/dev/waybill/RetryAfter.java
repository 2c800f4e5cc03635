package dev.waybill;

import java.time.Duration;

/** Throw it to retry the job after a delay of your choice. The attempt counts. */
public final class RetryAfter extends RuntimeException {
  private static final long serialVersionUID = 1;

  final long delayMs;

  /** Takes the delay, and the attempt's error. A negative delay counts as none. */
  public RetryAfter(Duration delay, String message) {
    super(message);
    delayMs = Checks.remainingMs(delay);
  }
}
