package dev.waybill;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/** The joins of one attempt. The server keeps them, sends the children and wakes their parent. */
final class Joins {
  /** The size after which a request gets no further child. */
  private static final int REQUEST_CHARACTERS = 512 << 10;

  private static final int AWAITED_MAX = 256;

  private final Job parent;
  private final Map<String, List<ObjectNode>> callsByName = new ConcurrentHashMap<>();
  private final Set<String> awaited = ConcurrentHashMap.newKeySet();

  Joins(Job parent) {
    this.parent = parent;
  }

  /** Returns the joins that have unfinished children, as far as one snooze can name them. */
  List<String> awaited() {
    return awaited.isEmpty() ? List.of() : awaited.stream().limit(AWAITED_MAX).toList();
  }

  <R> List<Run<R>> gather(String name, List<Call<R>> calls) {
    RemoteQueue queue = check(name, calls);
    JsonNode answer = request(name, queue, Json.object());
    if (stateOf(answer).equals("new")) {
      answer = store(name, queue, calls);
    }
    while (stateOf(answer).equals("sending")) {
      answer = request(name, queue, Json.object());
    }
    List<Run<R>> children = new ArrayList<>();
    while (stateOf(answer).equals("ended")) {
      for (JsonNode child : answer.path("children")) {
        children.add(Run.ended(queue, resultType(calls, children.size()), child));
      }
      if (!answer.has("next")) {
        return children;
      }
      answer = request(name, queue, Json.object().set("from", answer.get("next")));
    }
    if (answer.has("obstacle")) {
      Log.warnRarely("a join is late, retrying: " + answer.get("obstacle").asText());
    }
    // `catch (Exception e)` takes a Snooze too, so the wait must not depend on the handler.
    awaited.add(name);
    throw new Snooze(Duration.ZERO);
  }

  /** A join keeps its first children, which may be more than the calls of a later run. */
  @SuppressWarnings("unchecked")
  private static <R> Class<R> resultType(List<Call<R>> calls, int index) {
    if (calls.isEmpty()) {
      return (Class<R>) Object.class;
    }
    return calls.get(Math.min(index, calls.size() - 1)).resultType;
  }

  /** Returns the queue of the children. */
  private <R> RemoteQueue check(String name, List<Call<R>> calls) {
    if (calls.isEmpty()) {
      return parent.queue.remote;
    }
    RemoteQueue queue = calls.get(0).queue.remote;
    if (queue.connection != parent.queue.remote.connection) {
      throw new Fail("the join " + name + " has calls of another client; use the parent's client");
    }
    if (calls.stream().anyMatch(call -> call.queue.remote != queue)) {
      throw new Fail("the join " + name + " has calls of several queues; gather each by itself");
    }
    if (calls.stream().anyMatch(Call::isDeduplicated)) {
      throw new Fail("a child of the join " + name + " has an id or a unique key; leave it out");
    }
    List<ObjectNode> shape =
        calls.stream().map(call -> call.fields.deepCopy().retain("tag", "body")).toList();
    if (!callsByName.computeIfAbsent(name, _ -> shape).equals(shape)) {
      throw new Fail("two joins with different calls are named " + name + "; rename one");
    }
    return queue;
  }

  /** Gives the server the calls. It sends none before it has all. */
  private <R> JsonNode store(String name, RemoteQueue queue, List<Call<R>> calls) {
    parent.commit(); // The children may read the parent's rows.
    List<ObjectNode> messages = calls.stream().map(call -> call.message(Map.of())).toList();
    JsonNode answer = Json.object();
    do {
      int first = answer.path("stored").asInt();
      ObjectNode body = Json.object().put("queue", queue.name).put("count", messages.size());
      ArrayNode children = body.put("first", first).putArray("children");
      int size = 0;
      for (ObjectNode child : messages.subList(first, messages.size())) {
        size += child.get("body").asText().length();
        boolean isFull = children.size() == Batcher.ENTRIES_MAX || size > REQUEST_CHARACTERS;
        if (isFull && !children.isEmpty()) {
          break;
        }
        children.add(child);
      }
      answer = request(name, queue, body);
    } while (stateOf(answer).equals("new"));
    return answer;
  }

  /** Takes a step in a join, through any outage, unless the parent must stop. */
  private JsonNode request(String name, RemoteQueue queue, ObjectNode body) {
    String path = "/leases/" + parent.message.path("receiptHandle").asText() + "/joins/" + name;
    try {
      return Connection.repeat(
          Connection.FOR_EVER,
          () -> {
            parent.throwIfStopped();
            return RemoteQueue.request(List.of(queue), "POST", path, body);
          });
    } catch (RejectedException error) {
      if (error.code().equals("INVALID_RECEIPT_HANDLE") && error.stopReason() != null) {
        parent.stop(error.stopReason());
      }
      parent.throwIfStopped();
      throw error.code().equals("JOIN_FAILED") ? new Fail(error.getMessage()) : error;
    } catch (InterruptedException error) {
      Thread.currentThread().interrupt();
      parent.throwIfStopped();
      throw new WaybillException("the join " + name + " was interrupted", error);
    }
  }

  private static String stateOf(JsonNode answer) {
    return answer.path("state").asText();
  }
}
