package dev.waybill.spring;

import dev.waybill.JobQueue;
import dev.waybill.QueueSettings;
import dev.waybill.WaybillClient;
import dev.waybill.Worker;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Map;
import java.util.Objects;
import java.util.function.BiFunction;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;

/**
 * The settings below {@code waybill}. An unset one has the library's default.
 *
 * @param endpoint HOST:PORT of the server, or a URL with http or https
 * @param accessKey the name of the user
 * @param secretKey the password of the user
 * @param tlsCa a PEM file of authorities, which turns TLS on
 * @param namespace the namespace of all queues
 * @param outboxSchema the schema of the SQL function send
 * @param timeout the time for which a call is repeated after a temporary failure
 * @param work whether this process runs the jobs of its annotated methods
 * @param concurrency the jobs at once, over all queues
 * @param drainTimeout the time after which a shutdown stops the running jobs
 * @param stopTimeout the time for a job to end after its timeout or cancellation
 * @param queues the settings that each queue gets if it is new
 */
@ConfigurationProperties(prefix = "waybill", ignoreUnknownFields = false)
record WaybillProperties(
    String endpoint,
    String accessKey,
    String secretKey,
    String tlsCa,
    String namespace,
    String outboxSchema,
    Duration timeout,
    @DefaultValue("true") boolean work,
    Integer concurrency,
    Duration drainTimeout,
    Duration stopTimeout,
    @DefaultValue Map<String, Queue> queues) {

  record Queue(
      Boolean ordered,
      Integer retries,
      Duration retryDelay,
      Duration maxRetryDelay,
      Integer retryJitterPercent,
      Duration jobTimeout,
      Duration stallTimeout,
      Duration expireAfter,
      Duration lateAfter,
      Duration keepFailed,
      Duration keepResults,
      Integer concurrencyLimit,
      Integer tenantConcurrencyLimit,
      String rateLimit,
      String tenantRateLimit,
      Long maxUnfinished,
      Long maxUnfinishedBytes) {
    QueueSettings settings() {
      QueueSettings settings = new QueueSettings();
      settings = with(settings, QueueSettings::ordered, ordered);
      settings = with(settings, QueueSettings::retries, retries);
      settings = with(settings, QueueSettings::retryDelay, retryDelay);
      settings = with(settings, QueueSettings::maxRetryDelay, maxRetryDelay);
      settings = with(settings, QueueSettings::retryJitterPercent, retryJitterPercent);
      settings = with(settings, QueueSettings::jobTimeout, jobTimeout);
      settings = with(settings, QueueSettings::stallTimeout, stallTimeout);
      settings = with(settings, QueueSettings::expireAfter, expireAfter);
      settings = with(settings, QueueSettings::lateAfter, lateAfter);
      settings = with(settings, QueueSettings::keepFailed, keepFailed);
      settings = with(settings, QueueSettings::keepResults, keepResults);
      settings = with(settings, QueueSettings::concurrencyLimit, concurrencyLimit);
      settings = with(settings, QueueSettings::tenantConcurrencyLimit, tenantConcurrencyLimit);
      settings = with(settings, QueueSettings::rateLimit, rateLimit);
      settings = with(settings, QueueSettings::tenantRateLimit, tenantRateLimit);
      settings = with(settings, QueueSettings::maxUnfinished, maxUnfinished);
      settings = with(settings, QueueSettings::maxUnfinishedBytes, maxUnfinishedBytes);
      return settings;
    }
  }

  WaybillClient client() {
    WaybillClient.Builder builder = WaybillClient.builder();
    with(builder, WaybillClient.Builder::endpoint, endpoint);
    with(builder, (same, file) -> same.tlsCa(Path.of(file)), tlsCa);
    with(builder, WaybillClient.Builder::namespace, namespace);
    with(builder, WaybillClient.Builder::outboxSchema, outboxSchema);
    with(builder, WaybillClient.Builder::timeout, timeout);
    if (accessKey != null || secretKey != null) {
      builder.credentials(Objects.toString(accessKey, ""), Objects.toString(secretKey, ""));
    }
    return withQueues(builder.build());
  }

  WaybillClient withQueues(WaybillClient client) {
    queues.forEach((name, queue) -> client.queue(name, queue.settings()));
    return client;
  }

  Worker.Builder worker(JobQueue... served) {
    Worker.Builder builder = Worker.builder(served);
    with(builder, Worker.Builder::concurrency, concurrency);
    with(builder, Worker.Builder::drainTimeout, drainTimeout);
    return with(builder, Worker.Builder::stopTimeout, stopTimeout);
  }

  /** Leaves out the secret key. */
  @Override
  public String toString() {
    return "the settings of Waybill at " + endpoint;
  }

  /** An empty text counts as unset, like an empty environment variable. */
  private static <T, V> T with(T target, BiFunction<T, V, T> setter, V value) {
    return value == null || "".equals(value) ? target : setter.apply(target, value);
  }
}
