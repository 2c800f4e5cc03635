package dev.waybill;

import com.fasterxml.jackson.databind.JsonNode;

/** A part of what a job has written. */
public final class Output {
  private final JsonNode part;

  Output(JsonNode part) {
    this.part = part;
  }

  /** Returns the text of one or more writes. */
  public String text() {
    return part.path("text").asText();
  }

  /** Returns the attempt that has written it. */
  public int attempt() {
    return part.path("attempt").asInt();
  }

  /** Returns whether the handler has begun again here, and may repeat what it wrote before. */
  public boolean isFirst() {
    return part.path("first").asBoolean();
  }

  /** Returns whether text before this part is missing. */
  public boolean followsGap() {
    return part.path("gap").asBoolean();
  }
}
