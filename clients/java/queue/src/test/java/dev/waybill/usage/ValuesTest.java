package dev.waybill.usage;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.fasterxml.jackson.annotation.JsonProperty;
import com.fasterxml.jackson.core.type.TypeReference;
import dev.waybill.JobFunction;
import dev.waybill.Snooze;
import dev.waybill.Worker;
import java.lang.reflect.Type;
import java.math.BigDecimal;
import java.time.DayOfWeek;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;

class ValuesTest extends WithServer {
  record Page<T>(List<T> items) {}

  record Plan(DayOfWeek day, List<Count> counts) {}

  record Price(BigDecimal amount, @JsonProperty("$waybill") int mark) {}

  private final JobFunction<Object, Object> any = queue.job("plan", Object.class, Object.class);

  @Test
  void genericArgumentsKeepTheirTypes() throws Exception {
    Type type = new TypeReference<Page<Count>>() {}.getType();
    JobFunction<Page<Count>, Integer> first = queue.job("first", type, Integer.class);
    first.handle((page, job) -> page.items().get(0).number());
    try (Worker worker = Worker.builder(queue).start()) {
      assertEquals(3, first.call(new Page<>(List.of(new Count(3)))).retries(0).send().result());
    }
  }

  @Test
  void numberThatJsonLacksIsRefused() {
    for (Object number : List.of(Double.NaN, Float.POSITIVE_INFINITY, new double[] {Double.NaN})) {
      assertThrows(IllegalArgumentException.class, () -> any.call(Map.of("number", number)));
    }
    any.handle((arguments, job) -> Double.NaN);
    try (Worker worker = Worker.builder(queue).start()) {
      assertTrue(errorOf(Map.of()).startsWith("the result cannot be stored"));
    }
  }

  @Test
  void invalidArgumentIsNamed() {
    queue.job("plan", Plan.class, Void.class).handle((plan, job) -> null);
    try (Worker worker = Worker.builder(queue).start()) {
      String missing = errorOf(Map.of("counts", List.of(Map.of())));
      assertTrue(missing.contains("counts.0.number is missing, or is no int"), missing);
      String ordinal = errorOf(Map.of("day", 1));
      assertTrue(ordinal.startsWith("invalid arguments: day: "), ordinal);
    }
  }

  @Test
  void checkpointInAnEnvelopeKeepsItsDigits() throws Exception {
    Price price = new Price(new BigDecimal("12345678901234567890.10"), 1);
    JobFunction<Void, Price> resume = queue.job("resume", Void.class, Price.class);
    resume.handle(
        (none, job) -> {
          if (job.checkpoint(Price.class).isEmpty()) {
            job.save(price);
            throw new Snooze(Duration.ZERO);
          }
          return job.checkpoint(Price.class).get();
        });
    try (Worker worker = Worker.builder(queue).start()) {
      assertEquals(price, resume.send(null).result());
    }
  }

  private String errorOf(Object arguments) {
    return failureOf(any.send(arguments)).error().orElseThrow();
  }
}
