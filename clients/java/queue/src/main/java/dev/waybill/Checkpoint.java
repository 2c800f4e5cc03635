package dev.waybill;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import com.fasterxml.jackson.databind.util.RawValue;

/**
 * A job's own value, as JSON or null, and the state that another library has put around it.
 *
 * <p>This library has no such state, but must keep it for the other workers of the queue.
 */
record Checkpoint(String value, ObjectNode state) {
  private static final String ENVELOPE = "$waybill";

  static Checkpoint read(String text) {
    if (text == null || text.isEmpty()) {
      return new Checkpoint(null, Json.object());
    }
    JsonNode tree = Json.tree(text);
    if (tree.get(ENVELOPE) instanceof ObjectNode state) {
      String value = tree.has("value") ? Json.text(tree.get("value")) : null;
      return new Checkpoint(value, state.without("unknownSince"));
    }
    return new Checkpoint(text, Json.object());
  }

  String write() {
    if (state.isEmpty() && !(value.contains(ENVELOPE) && Json.tree(value).has(ENVELOPE))) {
      return value;
    }
    ObjectNode envelope = Json.object().set(ENVELOPE, state);
    return Json.text(envelope.putRawValue("value", new RawValue(value)));
  }
}
