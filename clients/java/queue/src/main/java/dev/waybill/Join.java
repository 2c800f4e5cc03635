package dev.waybill;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.stream.IntStream;

/** One join in one attempt. The server keeps it, matches its calls and wakes their parent. */
final class Join<R, E extends Exception> {
  /** The size after which a request gets no further child. */
  private static final int REQUEST_CHARACTERS = 512 << 10;

  private final Job parent;
  private final String name;

  /** That of the children. */
  private final RemoteQueue queue;

  /** Null if every attempt gives the calls. */
  private final Waits.Work<List<Call<R>>, E> maker;

  private List<Call<R>> calls = List.of();

  private Join(Job parent, String name, RemoteQueue queue, Waits.Work<List<Call<R>>, E> maker) {
    parent.waits.throwIfMet();
    this.parent = parent;
    this.name = Checks.name(name);
    this.queue = queue;
    this.maker = maker;
  }

  /** Returns the child of each call. */
  static <R> List<Run<R>> gather(Job parent, String name, List<Call<R>> calls) {
    RemoteQueue queue = (calls.isEmpty() ? parent.queue : calls.get(0).queue).remote;
    Join<R, RuntimeException> join = new Join<>(parent, name, queue, null);
    List<JsonNode> ends = parent.waits.await(name, true, () -> join.endsOf(calls));
    return IntStream.range(0, ends.size())
        .mapToObj(index -> Run.ended(queue, join.calls.get(index).resultType, ends.get(index)))
        .toList();
  }

  /** Returns each child with the arguments that the server has stored. */
  static <A, R> List<Child<A, R>> gather(
      Job parent, String name, JobFunction<A, R> function, Callable<List<Call<R>>> maker)
      throws Exception {
    Join<R, Exception> join = new Join<>(parent, name, function.queue.remote, maker::call);
    // Calls that a function makes cannot be compared, so each function counts as others.
    parent.waits.checkName(name, join);
    return parent.waits.await(name, false, join::ends).stream().map(function::childOf).toList();
  }

  private Optional<List<JsonNode>> endsOf(List<Call<R>> given) throws E {
    take(given);
    if (!calls.isEmpty()) {
      parent.waits.checkName(
          name, calls.stream().map(call -> call.fields.deepCopy().retain("tag", "body")).toList());
    }
    return ends();
  }

  private void take(List<Call<R>> given) {
    if (queue.connection != parent.queue.remote.connection) {
      throw new Fail("the join " + name + " has calls of another client; use the parent's client");
    }
    if (given.stream().anyMatch(call -> call.queue.remote != queue)) {
      throw new Fail("the join " + name + " has calls of several queues; gather each by itself");
    }
    if (given.stream().anyMatch(Call::isDeduplicated)) {
      throw new Fail("a child of the join " + name + " has an id or a unique key; leave it out");
    }
    calls = List.copyOf(given);
  }

  /** Begins the join unless it has begun. Returns the children's ends once there are all. */
  private Optional<List<JsonNode>> ends() throws E {
    List<ObjectNode> plain = calls.stream().map(call -> call.fields).toList();
    JsonNode answer = ask(plain, 0);
    if (stateOf(answer).equals("new")) {
      answer = begin();
    }
    while (stateOf(answer).equals("sending") || stateOf(answer).equals("matching")) {
      answer = ask(plain, answer.path("stored").asInt());
    }
    final JsonNode order = answer.path("order");
    List<JsonNode> ends = new ArrayList<>();
    answer.path("children").forEach(ends::add);
    while (answer.has("next")) {
      answer = request(Json.object().set("from", answer.get("next")));
      answer.path("children").forEach(ends::add);
    }
    if (answer.has("obstacle")) {
      Log.warnRarely("a join is late, retrying: " + answer.get("obstacle").asText());
    }
    if (!stateOf(answer).equals("ended")) {
      return Optional.empty();
    }
    return Optional.of(
        IntStream.range(0, ends.size())
            .mapToObj(index -> ends.get(order.path(index).asInt(index)))
            .toList());
  }

  /** Reads the join. It gives the calls from an index, whose children the server finds. */
  private JsonNode ask(List<ObjectNode> plain, int first) {
    return request(maker == null ? batch("calls", plain, first) : Json.object());
  }

  /** Gives the server the children. It sends none before it has all. */
  private JsonNode begin() throws E {
    if (maker != null) {
      take(parent.waits.make(maker));
    }
    parent.waits.throwIfMet(); // An interrupted thread meets its wait at once.
    parent.commit(); // The children may read the parent's rows.
    List<ObjectNode> messages = calls.stream().map(call -> call.message(Map.of())).toList();
    JsonNode answer = Json.object();
    do {
      answer = request(batch("children", messages, answer.path("stored").asInt()));
    } while (stateOf(answer).equals("new"));
    return answer;
  }

  /** Returns a request with the messages from an index, as far as it takes them. */
  private ObjectNode batch(String field, List<ObjectNode> messages, int first) {
    ObjectNode body = Json.object().put("queue", queue.name).put("count", messages.size());
    ArrayNode batch = body.put("first", first).putArray(field);
    int size = 0;
    for (ObjectNode message : messages.subList(first, messages.size())) {
      size += message.get("body").asText().length();
      boolean isFull = batch.size() == Batcher.ENTRIES_MAX || size > REQUEST_CHARACTERS;
      if (isFull && !batch.isEmpty()) {
        break;
      }
      batch.add(message);
    }
    return body;
  }

  /** Takes a step in a join, through any outage, unless the parent must stop. */
  private JsonNode request(ObjectNode body) {
    body.put("withCalls", maker != null);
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
