package dev.waybill;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.JsonFactoryBuilder;
import com.fasterxml.jackson.core.JsonGenerationException;
import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.core.util.JsonGeneratorDelegate;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.Module;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.ObjectReader;
import com.fasterxml.jackson.databind.SerializationFeature;
import com.fasterxml.jackson.databind.cfg.JsonNodeFeature;
import com.fasterxml.jackson.databind.json.JsonMapper;
import com.fasterxml.jackson.databind.module.SimpleModule;
import com.fasterxml.jackson.databind.node.ObjectNode;
import com.fasterxml.jackson.databind.node.TextNode;
import java.io.IOException;
import java.lang.reflect.Type;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.stream.Stream;

/** How arguments, results and checkpoints become JSON, and back. */
final class Json {
  static final ObjectMapper MAPPER =
      JsonMapper.builder(new JsonFactoryBuilder().addDecorator(FiniteNumbers::new).build())
          .addModules(modules())
          .addModule(new SimpleModule().setDeserializerModifier(new DerivedFields()))
          .disable(SerializationFeature.WRITE_DATES_AS_TIMESTAMPS)
          .disable(SerializationFeature.WRITE_DURATIONS_AS_TIMESTAMPS)
          .disable(DeserializationFeature.ADJUST_DATES_TO_CONTEXT_TIME_ZONE)
          .disable(DeserializationFeature.ACCEPT_FLOAT_AS_INT)
          .enable(DeserializationFeature.FAIL_ON_NULL_FOR_PRIMITIVES)
          .enable(DeserializationFeature.FAIL_ON_NUMBERS_FOR_ENUMS)
          .enable(DeserializationFeature.FAIL_ON_TRAILING_TOKENS)
          .build();

  private static final ObjectReader EXACT =
      MAPPER
          .reader(DeserializationFeature.USE_BIG_DECIMAL_FOR_FLOATS)
          .without(JsonNodeFeature.STRIP_TRAILING_BIGDECIMAL_ZEROES);

  private static final int RESULT_BYTES = 4 << 20;

  private Json() {}

  /**
   * The first use may be in a parallel stream, whose threads have the system's class loader as
   * their context. That one sees none of the jars inside an application's jar.
   */
  private static Collection<Module> modules() {
    Map<Class<?>, Module> modules = new LinkedHashMap<>();
    Stream.of(ObjectMapper.findModules(), ObjectMapper.findModules(Json.class.getClassLoader()))
        .flatMap(List::stream)
        .forEach(module -> modules.putIfAbsent(module.getClass(), module));
    return modules.values();
  }

  static ObjectNode object() {
    return MAPPER.createObjectNode();
  }

  static String nameOf(Enum<?> constant) {
    return constant.name().toLowerCase(Locale.ROOT);
  }

  /** Unlike Jackson's writer of strings, this one escapes half of a surrogate pair. */
  static byte[] bytes(Object value) {
    try {
      return MAPPER.writeValueAsBytes(value);
    } catch (JsonProcessingException error) {
      throw refusalOf(error);
    }
  }

  static IllegalArgumentException refusalOf(JsonProcessingException error) {
    String problem = "the value is no JSON: " + error.getOriginalMessage();
    return new IllegalArgumentException(problem, error);
  }

  static String text(Object value) {
    return new String(bytes(value), UTF_8);
  }

  /** Returns the text of a result, or null for none. Throws {@link Fail}. */
  static String result(Object value) {
    if (value == null) {
      return null;
    }
    String problem = "it has over 4 MiB; store it elsewhere, and return its address";
    try {
      byte[] bytes = bytes(value);
      if (bytes.length <= RESULT_BYTES) {
        return new String(bytes, UTF_8);
      }
    } catch (IllegalArgumentException error) {
      problem = error.getMessage();
    }
    throw new Fail("the result cannot be stored: " + problem);
  }

  /** A result or a checkpoint that is not JSON, as from a shell script, reads as a string. */
  static JsonNode tree(String text) {
    try {
      JsonNode tree = EXACT.readTree(text);
      return tree.isMissingNode() ? TextNode.valueOf(text) : tree;
    } catch (JsonProcessingException error) {
      return TextNode.valueOf(text);
    }
  }

  /** Reads a result or a checkpoint. Fields that newer code has added to it are ignored. */
  static <T> T read(String text, Class<T> type) {
    return read(text, (Type) type);
  }

  static <T> T read(String text, Type type) {
    JsonNode tree = tree(text);
    try {
      return MAPPER
          .readerFor(MAPPER.constructType(type))
          .without(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES)
          .readValue(tree.isTextual() ? text(tree) : text);
    } catch (IOException error) {
      throw new WaybillException(
          "the stored value is no " + type.getTypeName() + "; name the type that the job stores",
          error);
    }
  }

  /** Replaces half of a surrogate pair, which the server would reject. */
  static String wellFormed(String text) {
    return new String(text.getBytes(UTF_8), UTF_8);
  }

  /** Jackson would write NaN and infinity as strings, which other languages would get as such. */
  private static final class FiniteNumbers extends JsonGeneratorDelegate {
    FiniteNumbers(JsonFactory unused, JsonGenerator generator) {
      super(generator, false);
    }

    @Override
    public void writeNumber(double number) throws IOException {
      check(number);
      super.writeNumber(number);
    }

    @Override
    public void writeNumber(float number) throws IOException {
      check(number);
      super.writeNumber(number);
    }

    @Override
    public void writeArray(double[] numbers, int offset, int length) throws IOException {
      for (int index = offset; index < offset + length; index++) {
        check(numbers[index]);
      }
      super.writeArray(numbers, offset, length);
    }

    private void check(double number) throws IOException {
      if (!Double.isFinite(number)) {
        throw new JsonGenerationException("it has " + number + "; use null instead", this);
      }
    }
  }
}
