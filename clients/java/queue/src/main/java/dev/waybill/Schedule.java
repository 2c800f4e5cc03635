package dev.waybill;

import com.fasterxml.jackson.databind.node.ObjectNode;
import java.time.ZoneId;
import java.time.ZoneOffset;

/** A job for each time of a cron expression. Each option returns a changed copy. */
public final class Schedule {
  /** Which of the times that have passed in an outage or a backlog still get a job. */
  public enum Missed {
    /** The newest, which is the default. */
    LATEST,
    /** The newest 100. */
    ALL,
    /** The newest, if that is at most five minutes ago. */
    NONE
  }

  final String name;
  final Call<?> call;
  final ObjectNode settings;

  private Schedule(String name, Call<?> call, ObjectNode settings) {
    this.name = name;
    this.call = call;
    this.settings = settings;
  }

  /**
   * Takes five fields: minute, hour, day, month and weekday. Unlike Spring's, it has no seconds.
   */
  public static Schedule cron(String expression, Call<?> call) {
    if (call.isDeduplicated()) {
      throw new IllegalArgumentException("a scheduled job has no id or unique key; skip overlaps");
    }
    ObjectNode settings = Json.object().put("cron", Checks.text("cron", expression));
    return new Schedule(call.function(), call, settings.set("job", call.fields));
  }

  /** Tells several schedules of one function apart. The default is the function's name. */
  public Schedule name(String name) {
    return new Schedule(Checks.text("name", name), call, settings);
  }

  /** Sets a region such as {@code Europe/Berlin}, or an offset. The default is UTC. */
  public Schedule timezone(ZoneId zone) {
    // The server knows regions and plain offsets, but not Java's GMT+08:00.
    ZoneId plain = ZoneId.getAvailableZoneIds().contains(zone.getId()) ? zone : zone.normalized();
    return with("timezone", plain.equals(ZoneOffset.UTC) ? "UTC" : plain.getId());
  }

  /** Sends no job while the last one is unfinished. */
  public Schedule skipOverlap() {
    return with("overlap", "skip");
  }

  /** Sets what runs after an outage. */
  public Schedule missed(Missed missed) {
    return with("missed", Json.nameOf(missed));
  }

  private Schedule with(String field, String value) {
    return new Schedule(name, call, settings.deepCopy().put(field, value));
  }
}
