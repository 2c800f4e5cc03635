package dev.waybill;

/**
 * An ended job of a join, with the arguments of its call.
 *
 * @param <A> its arguments
 * @param <R> its result
 */
public final class Child<A, R> {
  private final A arguments;
  private final Run<R> run;

  Child(A arguments, Run<R> run) {
    this.arguments = arguments;
    this.run = run;
  }

  /** Returns the arguments with which the job was sent. */
  public A arguments() {
    return arguments;
  }

  /** Returns the result, or throws {@link JobFailedException}. It never waits. */
  public R result() {
    return run.endedResult();
  }

  /** Returns the job, for its id and its status. */
  public Run<R> run() {
    return run;
  }
}
