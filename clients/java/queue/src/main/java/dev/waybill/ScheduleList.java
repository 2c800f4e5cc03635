package dev.waybill;

import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;

/** States the schedules of a worker's code. An empty list matters too: it ends older code's. */
final class ScheduleList {
  private static final long INTERVAL_MS = 60_000;
  private static final long RETRY_MS = 10_000;
  private static final Set<String> INVALID = Set.of("INVALID_SCHEDULE", "BAD_REQUEST", "FORBIDDEN");

  private final JobQueue queue;
  private final String session;
  private final Semaphore news = new Semaphore(0);
  private boolean wasAccepted;
  private boolean areSettingsDue;
  private List<String> logged = List.of();

  ScheduleList(JobQueue queue, String session) {
    this.queue = queue;
    this.session = session;
  }

  /** Makes one try, and returns the time until the next. It throws if the first list is invalid. */
  long state() throws InterruptedException {
    List<String> warnings = new ArrayList<>();
    long pauseMs = INTERVAL_MS;
    try {
      queue
          .remote
          .requestSchedules("PUT", "", list())
          .path("warnings")
          .forEach(warning -> warnings.add(warning.asText()));
      wasAccepted = true;
    } catch (WaybillException error) {
      if (queue.schedules.isEmpty()) {
        return pauseMs;
      }
      // If the same list was accepted before, only the server has changed.
      if (!wasAccepted
          && error instanceof RejectedException refusal
          && INVALID.contains(refusal.code())) {
        throw error;
      }
      warnings.add("cannot state the schedules of " + queue.name() + ", retrying: " + error);
      pauseMs = RETRY_MS;
    }
    warnings.stream().filter(warning -> !logged.contains(warning)).forEach(Log.LOGGER::warn);
    logged = warnings;
    return pauseMs;
  }

  /** Ends the pause, because a broken stream is open again, or the worker drains. */
  void wake() {
    news.release();
  }

  /** Waits until the next list is due. */
  void pause(long pauseMs) throws InterruptedException {
    if (news.tryAcquire(areSettingsDue ? RETRY_MS : pauseMs, TimeUnit.MILLISECONDS)) {
      news.drainPermits();
      areSettingsDue = true;
    }
  }

  /** The server may have lost its data, and a sender may have created the queue again. */
  void restateDueSettings() throws InterruptedException {
    if (areSettingsDue) {
      areSettingsDue = !queue.remote.restate();
    }
  }

  /** Makes one try. Otherwise the list ends with the session, or when the next one is overdue. */
  void withdraw() throws InterruptedException {
    ObjectNode body = Json.object().put("worker", session).put("leave", true);
    body.putArray("schedules");
    try {
      queue.remote.requestSchedules("PUT", "", body);
    } catch (WaybillException error) {
      Log.LOGGER.debug("cannot withdraw the schedules of {}", queue.name(), error);
    }
  }

  private ObjectNode list() throws InterruptedException {
    ObjectNode body = Json.object().put("start", !wasAccepted).put("worker", session);
    ArrayNode entries = body.putArray("schedules");
    for (Schedule schedule : queue.schedules.values()) {
      ObjectNode entry = entries.addObject().put("name", schedule.name);
      entry.set("settings", schedule.settings);
      if (schedule.call.queue != queue) {
        entry.put("queue", schedule.call.queue.remote.create().name);
      }
    }
    return body;
  }
}
