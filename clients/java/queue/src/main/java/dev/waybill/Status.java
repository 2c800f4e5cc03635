package dev.waybill;

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Instant;
import java.util.Arrays;
import java.util.Optional;
import java.util.OptionalDouble;

/** A job at one moment. */
public final class Status {
  /** Where a job is in its life. */
  public enum State {
    /** It is delayed, and not yet due. */
    SCHEDULED,
    /** It has no worker yet. */
    WAITING,
    /** A worker has it. */
    RUNNING,
    /** It waits for a retry. */
    RETRYING,
    /** It waits for the end of a snooze, or for its children. */
    SNOOZED,
    /** Its handler has returned. */
    SUCCEEDED,
    /** It has no attempt left. */
    FAILED,
    /** Somebody has cancelled it. */
    CANCELLED,
    /** It has not begun in time. */
    EXPIRED,
    /** It has ended, but the server has no record of how. */
    FINISHED
  }

  private final JsonNode job;

  Status(JsonNode job) {
    this.job = job;
  }

  /** Returns the job's id. */
  public String id() {
    return job.path("messageId").asText();
  }

  /** Returns the state. Only {@code SUCCEEDED} proves a success. */
  public State state() {
    String name = job.path("snoozed").asBoolean() ? "snoozed" : job.path("state").asText();
    return Arrays.stream(State.values())
        .filter(state -> Json.nameOf(state).equals(name))
        .findAny()
        .orElseThrow(() -> new WaybillException("unknown state " + name + "; upgrade", null));
  }

  /** Returns the attempts so far, including a running one. */
  public int attempts() {
    return job.path("attempts").asInt();
  }

  /** Returns the last reported progress, from 0 to 1. */
  public OptionalDouble progress() {
    JsonNode fraction = job.at("/progress/fraction");
    return fraction.isNumber() ? OptionalDouble.of(fraction.asDouble()) : OptionalDouble.empty();
  }

  /** Returns the text of the last reported progress. */
  public Optional<String> progressText() {
    return Optional.ofNullable(job.at("/progress/text").textValue());
  }

  /** Returns the latest error, with its stack. */
  public Optional<String> error() {
    return Optional.ofNullable(job.path("error").textValue());
  }

  /** Returns the worker of the latest attempt. */
  public Optional<String> worker() {
    return Optional.ofNullable(job.path("worker").textValue());
  }

  /** Returns when the job was stored. */
  public Optional<Instant> sentAt() {
    return time("storedAt");
  }

  /** Returns when the latest attempt began. */
  public Optional<Instant> startedAt() {
    return time("startedAt");
  }

  /** Returns when the job ended. */
  public Optional<Instant> endedAt() {
    return time("endedAt");
  }

  @Override
  public String toString() {
    return "job " + id() + ": " + Json.nameOf(state());
  }

  private Optional<Instant> time(String field) {
    long time = job.path(field).asLong();
    return time == 0 ? Optional.empty() : Optional.of(Instant.ofEpochMilli(time));
  }
}
