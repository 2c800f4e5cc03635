package dev.waybill;

import com.fasterxml.jackson.databind.node.ObjectNode;
import java.time.Duration;

/** The settings that a new queue gets. Each method returns a changed copy. */
public final class QueueSettings {
  final ObjectNode fields;

  /** Begins with the server's defaults. */
  public QueueSettings() {
    this(Json.object());
  }

  private QueueSettings(ObjectNode fields) {
    this.fields = fields;
  }

  /** Lets jobs with the same order key run one at a time, in order. */
  public QueueSettings ordered(boolean isOrdered) {
    return new QueueSettings(fields.deepCopy().put("ordered", isOrdered));
  }

  /** Sets the attempts after the first, by default 5. */
  public QueueSettings retries(int count) {
    return new QueueSettings(fields.deepCopy().put("retries", count));
  }

  /** Sets the delay of the first retry, which doubles with each further one. */
  public QueueSettings retryDelay(Duration time) {
    return with("retryDelay", time);
  }

  /** Sets the longest delay of a retry. */
  public QueueSettings maxRetryDelay(Duration time) {
    return with("maxRetryDelay", time);
  }

  /** Shortens each delay by a random part of up to this percentage. */
  public QueueSettings retryJitterPercent(int percent) {
    return new QueueSettings(fields.deepCopy().put("retryJitterPercent", percent));
  }

  /** Sets how long one attempt may take. */
  public QueueSettings jobTimeout(Duration time) {
    return with("jobTimeout", time);
  }

  /** Sets how long an attempt may go without progress or a checkpoint. */
  public QueueSettings stallTimeout(Duration time) {
    return with("stallTimeout", time);
  }

  /** Sets the time after which every waiting job expires. */
  public QueueSettings expireAfter(Duration time) {
    return with("expireAfter", time);
  }

  /** Sets the wait after which a job raises an alert. The job still runs. */
  public QueueSettings lateAfter(Duration time) {
    return with("lateAfter", time);
  }

  /** Sets the time after which a failed job is dropped; by default it stays. */
  public QueueSettings keepFailed(Duration time) {
    return with("keepFailed", time);
  }

  /** Sets how long a result stays at least, however short space is. */
  public QueueSettings keepResults(Duration time) {
    return with("keepResults", time);
  }

  /** Sets how many jobs all workers together may run. */
  public QueueSettings concurrencyLimit(int count) {
    return new QueueSettings(fields.deepCopy().put("concurrencyLimit", count));
  }

  /** Sets the concurrency limit of each tenant. */
  public QueueSettings tenantConcurrencyLimit(int count) {
    return new QueueSettings(fields.deepCopy().put("tenantConcurrencyLimit", count));
  }

  /** Sets how many attempts may begin, such as {@code 10/s}, {@code 30/m} or {@code 100/h}. */
  public QueueSettings rateLimit(String rate) {
    return new QueueSettings(fields.deepCopy().put("rateLimit", rate));
  }

  /** Sets the rate limit of each tenant. */
  public QueueSettings tenantRateLimit(String rate) {
    return new QueueSettings(fields.deepCopy().put("tenantRateLimit", rate));
  }

  /** Sets the number of unfinished jobs on one broker at which sends are refused. */
  public QueueSettings maxUnfinished(long count) {
    return new QueueSettings(fields.deepCopy().put("maxUnfinished", count));
  }

  /** Sets the same bound on their size. */
  public QueueSettings maxUnfinishedBytes(long count) {
    return new QueueSettings(fields.deepCopy().put("maxUnfinishedBytes", count));
  }

  private QueueSettings with(String setting, Duration time) {
    return new QueueSettings(
        fields.deepCopy().put(setting + "Ms", Checks.milliseconds(setting, time)));
  }
}
