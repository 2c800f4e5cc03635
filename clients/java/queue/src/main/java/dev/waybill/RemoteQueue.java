package dev.waybill;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.ArrayList;
import java.util.List;

/** The calls about one queue at one server. */
final class RemoteQueue implements Batcher.Operation {
  /** The least {@code apiLevel} of a server that has all the calls and fields in this library. */
  private static final int API_LEVEL = 2;

  /** A queue that sets none has that of its sidecar, which is this by default. */
  private static final long JOB_TIMEOUT_MS = 3 * 3_600_000;

  final Connection connection;
  final String name;
  final String path;
  final Batcher sends = new Batcher(Connection.FOR_EVER, this);
  private volatile ObjectNode settings = Json.object();
  private volatile boolean exists;
  private volatile List<String> logged = List.of();
  private volatile long jobTimeoutMs = JOB_TIMEOUT_MS;

  RemoteQueue(Connection connection, String name) {
    this.connection = connection;
    this.name = name;
    path = "/topics/" + name + "/groups/" + name;
  }

  synchronized void state(ObjectNode stated) {
    if (!settings.isEmpty() && !settings.equals(stated)) {
      throw new IllegalStateException("queue " + name + " has other settings; state them once");
    }
    settings = stated;
    exists = false;
  }

  long jobTimeoutMs() {
    return jobTimeoutMs;
  }

  /** Creates the queue unless it is known to exist. */
  RemoteQueue create() throws InterruptedException {
    if (!exists) {
      put();
    }
    return this;
  }

  /** Makes one try to state the settings again. Returns false in an outage. */
  boolean restate() throws InterruptedException {
    try {
      put();
    } catch (UnavailableException error) {
      return false;
    } catch (WaybillException error) {
      Log.LOGGER.warn("cannot state the settings of {} again: {}", name, error.toString());
    }
    return true;
  }

  private void put() throws InterruptedException {
    JsonNode answer = connection.request("PUT", "/queues/" + name, settings);
    if (answer.path("apiLevel").asInt() < API_LEVEL) {
      throw Connection.serverTooOld();
    }
    List<String> warnings = new ArrayList<>();
    answer.path("warnings").forEach(warning -> warnings.add(warning.asText()));
    warnings.stream().filter(warning -> !logged.contains(warning)).forEach(Log::warnRarely);
    logged = warnings;
    jobTimeoutMs = answer.at("/settings/jobTimeoutMs").asLong(JOB_TIMEOUT_MS);
    exists = true;
  }

  /** Makes one try to pause or resume the queue, or the tenant that the body names. */
  JsonNode manage(String verb, JsonNode body) throws InterruptedException {
    return connection.request("POST", "/queues/" + name + "/" + verb, body);
  }

  /** A missing queue counts as deleted, since the response to an earlier try may be lost. */
  void delete() {
    try {
      connection.call(() -> connection.request("DELETE", "/queues/" + name, Json.object()));
    } catch (RejectedException error) {
      if (!error.code().equals("QUEUE_NOT_FOUND")) {
        throw error;
      }
    }
    exists = false;
  }

  /** Makes one try of a call that needs these queues. The next try creates a deleted one again. */
  static JsonNode request(List<RemoteQueue> queues, String method, String path, JsonNode body)
      throws InterruptedException {
    for (RemoteQueue queue : queues) {
      queue.create();
    }
    try {
      return queues.get(0).connection.request(method, path, body);
    } catch (RejectedException error) {
      if (!error.isQueueMissing()) {
        throw error;
      }
      queues.forEach(queue -> queue.exists = false);
      throw new UnavailableException(error.getMessage(), true, error);
    }
  }

  JsonNode requestSchedules(String method, String rest, JsonNode body) throws InterruptedException {
    return request(List.of(this), method, "/queues/" + name + "/schedules" + rest, body);
  }

  @Override
  public JsonNode submit(List<ObjectNode> messages) throws InterruptedException {
    // With `partial`, one caller's malformed message does not fail those of the others.
    ObjectNode body = Json.object().put("partial", true);
    body.putArray("messages").addAll(messages);
    return request(List.of(this), "POST", "/topics/" + name + "/messages/batch", body)
        .path("results");
  }

  @Override
  public RuntimeException onError(ObjectNode message, RuntimeException error) {
    // `once` needs every broker, so a message gets it only if it may have been stored.
    if (error instanceof UnavailableException outage && !outage.wasRefused) {
      message.put("once", true);
    }
    if (error instanceof RejectedException refusal && refusal.isQueueMissing()) {
      exists = false;
      return new UnavailableException(error.getMessage(), true, error);
    }
    return error;
  }
}
