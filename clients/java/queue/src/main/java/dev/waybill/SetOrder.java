package dev.waybill;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.core.JsonToken;
import com.fasterxml.jackson.core.util.JsonGeneratorDelegate;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.ArrayList;
import java.util.EnumSet;
import java.util.HashSet;
import java.util.List;
import java.util.SequencedSet;
import java.util.Set;

/** Gives the sets in a call one order, since a join compares calls from different processes. */
final class SetOrder extends JsonGeneratorDelegate {
  /** The JSON pointers of the arrays that stand for sets without an order of their own. */
  private final Set<String> places = new HashSet<>();

  private SetOrder(JsonGenerator generator) {
    super(generator, false);
  }

  /** Like {@link Json#text}, but the array of each such set is sorted. */
  static String bodyOf(Object arguments) {
    ByteArrayOutputStream bytes = new ByteArrayOutputStream();
    try {
      SetOrder generator = new SetOrder(Json.MAPPER.createGenerator(bytes));
      Json.MAPPER.writeValue(generator, arguments);
      generator.close();
      if (generator.places.isEmpty()) {
        return bytes.toString(UTF_8);
      }
      try (JsonParser parser = Json.MAPPER.createParser(bytes.toString(UTF_8))) {
        parser.nextToken();
        return generator.sorted(parser);
      }
    } catch (JsonProcessingException error) {
      throw Json.refusalOf(error);
    } catch (IOException error) {
      throw new UncheckedIOException(error);
    }
  }

  @Override
  public void writeStartArray(Object value, int size) throws IOException {
    super.writeStartArray(value, size);
    boolean hasOrder = value instanceof SequencedSet || value instanceof EnumSet;
    if (value instanceof Set && !hasOrder) {
      places.add(getOutputContext().pathAsPointer().toString());
    }
  }

  /** Returns the text of the parser's value. A tree would change the form of its numbers. */
  private String sorted(JsonParser parser) throws IOException {
    JsonToken start = parser.currentToken();
    if (start.isScalarValue()) {
      return start == JsonToken.VALUE_STRING ? Json.text(parser.getText()) : parser.getText();
    }
    final String place = parser.getParsingContext().pathAsPointer().toString();
    List<String> parts = new ArrayList<>();
    while (!parser.nextToken().isStructEnd()) {
      String name = "";
      if (start == JsonToken.START_OBJECT) {
        name = Json.text(parser.getText()) + ":";
        parser.nextToken();
      }
      parts.add(name + sorted(parser));
    }
    if (places.contains(place)) {
      parts.sort(null);
    }
    String joined = String.join(",", parts);
    return start == JsonToken.START_OBJECT ? "{" + joined + "}" : "[" + joined + "]";
  }
}
