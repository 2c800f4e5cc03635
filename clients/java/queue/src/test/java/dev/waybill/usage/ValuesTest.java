package dev.waybill.usage;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.fasterxml.jackson.annotation.JsonProperty;
import com.fasterxml.jackson.core.type.TypeReference;
import dev.waybill.Call;
import dev.waybill.JobFunction;
import dev.waybill.RejectedException;
import dev.waybill.RetryAfter;
import dev.waybill.Schedule;
import dev.waybill.Snooze;
import dev.waybill.Worker;
import java.lang.reflect.Type;
import java.math.BigDecimal;
import java.time.DayOfWeek;
import java.time.Duration;
import java.time.Instant;
import java.time.ZoneId;
import java.time.temporal.ChronoUnit;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

class ValuesTest extends WithServer {
  record Page<T>(List<T> items) {}

  record Plan(DayOfWeek day, List<Count> counts) {}

  record Price(BigDecimal amount, @JsonProperty("$waybill") int mark) {}

  record Range(int from, @JsonProperty("until") int to) {
    public boolean isEmpty() {
      return from == to;
    }

    public List<Integer> getEnds() {
      return List.of(from, to);
    }
  }

  static class Square {
    public int side = 2;

    public int getArea() {
      return side * side;
    }
  }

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
  void recordMayHaveGettersOfItsOwn() throws Exception {
    var echo = queue.job("echo", Range.class, Range.class).handle((range, job) -> range);
    try (Worker worker = Worker.builder(queue).start()) {
      assertEquals(new Range(1, 2), echo.send(new Range(1, 2)).result());
    }
  }

  @Test
  void getterWithoutSetterIsNamedAtOnce() {
    queue.job("plan", Square.class, Void.class).handle((square, job) -> null);
    try (Worker worker = Worker.builder(queue).start()) {
      String error = errorOf(new Square());
      assertTrue(error.startsWith("invalid arguments: area has only a getter"), error);
    }
  }

  @Test
  void endlessTimesAreTakenOrRefusedByName() throws Exception {
    Duration endless = ChronoUnit.FOREVER.getDuration();
    Call<Integer> call = count.handle((arguments, job) -> 1).call(new Count(1));
    try (Worker worker = Worker.builder(queue).drainTimeout(endless).stopTimeout(endless).start()) {
      assertEquals(1, call.expireAt(Instant.MAX).send().result(endless));
    }
    Executable send = () -> call.jobTimeout(endless).send();
    assertTrue(assertThrows(RejectedException.class, send).getMessage().contains("jobTimeout"));
  }

  @Test
  void delayUntilTimeThatHasPassedIsNone() throws Exception {
    Duration late = Duration.ofSeconds(-1);
    any.handle(
        (arguments, job) -> {
          if (job.checkpoint(Boolean.class).isEmpty()) {
            job.save(true);
            throw new Snooze(late);
          }
          throw new RetryAfter(late, "busy");
        });
    try (Worker worker = Worker.builder(queue).start()) {
      assertEquals("busy", failureOf(any.call(null).retries(0).send()).error().orElseThrow());
    }
  }

  @Test
  void scheduleTakesJavasFormsOfAnOffset() {
    for (String zone : List.of("GMT+8", "UTC-03:30", "UT", "+05:30", "America/New_York")) {
      queue.putSchedule(Schedule.cron("0 0 29 2 *", any.call(null)).timezone(ZoneId.of(zone)));
      assertTrue(queue.deleteSchedule("plan"));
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
  void setsAreSortedUnlessTheyHaveAnOrder() throws Exception {
    // A small hash table has these in this order.
    List<String> letters = List.of("p", "b");
    Set<Set<String>> nested = Set.of(new HashSet<>(letters), Set.of("d", "c"));
    List<Object> sent = List.of(nested, new LinkedHashSet<>(letters), letters, 1.2345678E7);
    List<List<String>> sorted = List.of(List.of("b", "p"), List.of("c", "d"));
    List<Object> arrived = List.of(sorted, letters, letters, 1.2345678E7);
    any.handle((arguments, job) -> arguments);
    try (Worker worker = Worker.builder(queue).start()) {
      assertEquals(Map.of("parts", arrived), any.send(Map.of("parts", sent)).result());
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
