package dev.waybill;

import java.time.Duration;

/** Throw it to run the job again after a delay, without using an attempt. */
public final class Snooze extends RuntimeException {
  private static final long serialVersionUID = 1;

  final long delayMs;

  /** Takes the delay, of up to a year. A negative one counts as none. */
  public Snooze(Duration delay) {
    super("the job runs again later; let this exception pass");
    delayMs = Checks.remainingMs(delay);
  }
}
