package dev.waybill;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.ArrayList;
import java.util.List;

/**
 * Lets a worker's acks ask for its next jobs, which saves a request and a write for each.
 *
 * <p>The slot of a finished job is kept from other receives until its ack leaves. That request is
 * then the first try of a receive. Without an answer, an ordinary receive repeats it with the same
 * id.
 */
final class NextJobs implements Reports.AckSender {
  /** Acks go alone for this time after a server has refused their receive, as an older one does. */
  private static final long REFUSAL_MS = 60_000;

  /** What the acks need of their worker. */
  interface Intake {
    /** Begins jobs in the reserved slots, and frees the others. */
    void fill(int count, JsonNode messages);

    /** Repeats the receive, which may have leased jobs. */
    void repeat(int count, String attemptId);
  }

  private final Connection connection;
  private final Session session;
  private final Slots slots;
  private final Intake intake;
  private volatile long refusedAt = Threads.nowMs() - REFUSAL_MS;

  NextJobs(Connection connection, Session session, Slots slots, Intake intake) {
    this.connection = connection;
    this.session = session;
    this.slots = slots;
    this.intake = intake;
  }

  /** Keeps the slot of a job whose ack is about to be reported. */
  void keep(Job job) {
    if (Threads.nowMs() - refusedAt >= REFUSAL_MS) {
      slots.keep(job);
    }
  }

  @Override
  public JsonNode send(ObjectNode body) throws InterruptedException {
    List<String> handles = new ArrayList<>();
    body.path("entries").forEach(entry -> handles.add(entry.path("receiptHandle").asText()));
    int count = slots.reserveNext(handles);
    if (count == 0) {
      return post(body);
    }
    String attemptId = Call.randomId();
    JsonNode messages = null;
    try {
      body.set("next", session.next(count, attemptId));
      JsonNode response = post(body);
      messages = response.get("messages");
      return response;
    } catch (RejectedException refusal) {
      if (refusal.status != 400) {
        throw refusal;
      }
      refusedAt = Threads.nowMs();
      messages = body.arrayNode();
    } finally {
      if (messages == null) {
        intake.repeat(count, attemptId);
      } else {
        intake.fill(count, messages);
      }
    }
    body.remove("next");
    return post(body);
  }

  private JsonNode post(ObjectNode body) throws InterruptedException {
    return connection.request("POST", "/leases/ack", body);
  }
}
