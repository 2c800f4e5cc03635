package dev.waybill;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.time.Duration;
import java.time.Instant;
import java.util.HashMap;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;

/**
 * A job that is not sent yet. Each option returns a changed copy.
 *
 * @param <R> the job's result
 */
public final class Call<R> {
  static final String METADATA_PREFIX = "waybill-meta-";
  private static final int PRIORITY_MAX = 9;

  final JobQueue queue;
  final Class<R> resultType;
  final ObjectNode fields;

  Call(JobQueue queue, Class<R> resultType, ObjectNode fields) {
    this.queue = queue;
    this.resultType = resultType;
    this.fields = fields;
  }

  /** Sets the priority, from 0 to 9 and by default 5. Higher ones go first. */
  public Call<R> priority(int priority) {
    if (priority < 0 || priority > PRIORITY_MAX) {
      throw new IllegalArgumentException("priority must be from 0 to 9, and higher ones go first");
    }
    return with("priority", priority);
  }

  /** Sets the tenant. Tenants get fair shares of the workers. */
  public Call<R> tenant(String tenant) {
    return with("tenant", tenant);
  }

  /** In an ordered queue, jobs with the same key run one at a time, in order. */
  public Call<R> orderKey(String key) {
    return with("messageGroup", key);
  }

  /** Sets the time until the job is due, up to a year. */
  public Call<R> delay(Duration delay) {
    return with("delayMs", Checks.milliseconds("delay", delay));
  }

  /** Sets the time at which the job is due. */
  public Call<R> runAt(Instant time) {
    return with("deliverAt", Checks.epochMs(time));
  }

  /** No attempt begins later than this after the job is due. */
  public Call<R> expireAfter(Duration time) {
    return with("expireAfterMs", Checks.milliseconds("expireAfter", time));
  }

  /** No attempt begins after this time. */
  public Call<R> expireAt(Instant time) {
    return with("expireAt", Checks.epochMs(time));
  }

  /** While the server has a job with this id, in any state, a send returns that job. */
  public Call<R> id(String id) {
    return with(fields.deepCopy().put("messageId", Checks.id(id)).put("once", true));
  }

  /** While a job with this key is unfinished, a send returns that job. */
  public Call<R> uniqueKey(String key) {
    return with("uniqueKey", key);
  }

  /** Frees the unique key as soon as the job has begun. */
  public Call<R> uniqueUntilStarted() {
    return with("uniqueUntil", "started");
  }

  /** Sets the attempts after the first, in place of the queue's. */
  public Call<R> retries(int count) {
    return with("retries", count);
  }

  /** Sets the delay of the first retry, which doubles with each further one. */
  public Call<R> retryDelay(Duration time) {
    return with("retryDelayMs", Checks.milliseconds("retryDelay", time));
  }

  /** Sets the longest delay of a retry. */
  public Call<R> maxRetryDelay(Duration time) {
    return with("maxRetryDelayMs", Checks.milliseconds("maxRetryDelay", time));
  }

  /** Shortens each delay by a random part of up to this percentage. */
  public Call<R> retryJitterPercent(int percent) {
    return with("retryJitterPercent", percent);
  }

  /** Sets how long one attempt may take. It cannot exceed the queue's job timeout. */
  public Call<R> jobTimeout(Duration time) {
    return with("jobTimeoutMs", Checks.milliseconds("jobTimeout", time));
  }

  /** Adds a text that the job and its hooks read in {@link Job#metadata}. */
  public Call<R> metadata(String key, String value) {
    ObjectNode changed = fields.deepCopy();
    putMetadata(changed.withObjectProperty("properties"), key, value);
    return with(changed);
  }

  /** Sends the job, and returns once it is stored. */
  public Run<R> send() {
    return runOf(Threads.join(submit()));
  }

  /** Sends the job without waiting. Sends that overlap share requests. */
  public CompletableFuture<Run<R>> sendAsync() {
    return submit()
        .whenCompleteAsync((answer, error) -> {}, Threads.callbacks())
        .thenApply(this::runOf);
  }

  /** Sends the job through PostgreSQL. It exists if and only if the transaction commits. */
  public Run<R> sendIn(java.sql.Connection transaction) throws SQLException {
    ObjectNode options = message(Job.nextDepth());
    String namespace = queue.remote.connection.namespace;
    String sql = "select \"" + queue.outboxSchema + "\".send(?, ?, ?::text::json, ?::text::json)";
    try (PreparedStatement statement = transaction.prepareStatement(sql)) {
      statement.setString(1, namespace.isEmpty() ? queue.name() : namespace + "%" + queue.name());
      statement.setString(2, options.remove("tag").asText());
      statement.setString(3, options.remove("body").asText());
      statement.setString(4, Json.text(options.without("once")));
      try (ResultSet rows = statement.executeQuery()) {
        rows.next();
        String id = rows.getString(1);
        return Run.inOutbox(queue.remote, resultType, id == null ? "" : id, function());
      }
    }
  }

  String function() {
    return fields.get("tag").asText();
  }

  /** Whether the job may stand for an earlier one, which no child and no scheduled job can. */
  boolean isDeduplicated() {
    return fields.has("messageId") || fields.has("uniqueKey");
  }

  /** Returns the message with the caller's trace, and with the metadata that the hooks leave. */
  ObjectNode message(Map<String, String> ownProperties) {
    Map<String, String> metadata = metadataOf(fields.path("properties"));
    queue.sendHooks.forEach(hook -> hook.accept(function(), metadata));
    ObjectNode message = fields.deepCopy();
    ObjectNode properties = message.putObject("properties");
    metadata.forEach((key, value) -> putMetadata(properties, key, value));
    ownProperties.forEach(properties::put);
    Traces.current().forEach(properties::put);
    return message;
  }

  static Map<String, String> metadataOf(JsonNode properties) {
    Map<String, String> metadata = new HashMap<>();
    for (Map.Entry<String, JsonNode> property : properties.properties()) {
      if (property.getKey().startsWith(METADATA_PREFIX)) {
        String key = property.getKey().substring(METADATA_PREFIX.length());
        metadata.put(key, property.getValue().asText());
      }
    }
    return metadata;
  }

  static String randomId() {
    return UUID.randomUUID().toString().replace("-", "");
  }

  private static void putMetadata(ObjectNode properties, String key, String value) {
    if (value != null) {
      properties.put(
          METADATA_PREFIX + Checks.text("a key of metadata", key),
          Checks.text("the metadata " + key, value));
    }
  }

  private CompletableFuture<JsonNode> submit() {
    ObjectNode message = message(Job.nextDepth());
    if (!message.has("messageId")) {
      message.put("messageId", randomId());
    }
    return queue.remote.sends.add(message, queue.remote.connection.timeoutMs);
  }

  private Run<R> runOf(JsonNode answer) {
    if (answer.path("repeat").asBoolean()) {
      Run.checkFunction(answer, function());
    }
    return new Run<>(queue.remote, resultType, answer.path("messageId").asText());
  }

  private Call<R> with(String field, long value) {
    return with(fields.deepCopy().put(field, value));
  }

  private Call<R> with(String field, String value) {
    return with(fields.deepCopy().put(field, Checks.text(field, value)));
  }

  private Call<R> with(ObjectNode changed) {
    return new Call<>(queue, resultType, changed);
  }
}
