package dev.waybill.usage;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.waybill.Call;
import dev.waybill.Fail;
import dev.waybill.JobFunction;
import dev.waybill.Run;
import dev.waybill.Snooze;
import dev.waybill.Status;
import dev.waybill.Worker;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.SpanContext;
import io.opentelemetry.api.trace.TraceFlags;
import io.opentelemetry.api.trace.TraceState;
import io.opentelemetry.context.Scope;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;

class HandlerTest extends WithServer {
  private final JobFunction<Void, Object> parent = queue.job("parent", Void.class, Object.class);

  @Test
  void hooksNestAndSeeMetadataAndResult() throws Exception {
    List<String> seen = new CopyOnWriteArrayList<>();
    queue.beforeSend(
        (function, metadata) -> metadata.merge("path", "/" + function, String::concat));
    queue.aroundJob((job, next) -> seen.add("outer " + next.call()));
    queue.aroundJob((job, next) -> seen.add(job.metadata().get("path") + " " + next.call()));
    count.handle((arguments, job) -> arguments.number());
    try (Worker worker = Worker.builder(queue).start()) {
      assertEquals(4, count.call(new Count(4)).metadata("path", "web").send().result());
    }
    assertEquals(List.of("web/count 4", "outer 4"), seen);
  }

  @Test
  void hookCannotHideFailureOrSkipTheHandler() {
    queue.aroundJob(
        (job, next) -> {
          try {
            if (job.function().equals("count")) {
              next.call();
            }
          } catch (Fail error) {
            job.progress(1);
          }
        });
    count.handle(
        (arguments, job) -> {
          throw new Fail("no");
        });
    parent.handle((none, job) -> 1);
    try (Worker worker = Worker.builder(queue).start()) {
      assertEquals("no", failureOf(count.send(new Count(1))).error().orElseThrow());
      String error = failureOf(parent.call(null).retries(0).send()).error().orElseThrow();
      assertTrue(error.contains("has not called next"), error);
    }
  }

  @Test
  void futureDoesNotHideAnOutcome() {
    Runnable failing =
        () -> {
          throw new Fail("inside");
        };
    parent.handle((none, job) -> CompletableFuture.runAsync(failing).get());
    try (Worker worker = Worker.builder(queue).start()) {
      Status status = failureOf(parent.send(null));
      assertEquals(1, status.attempts());
      assertEquals("inside", status.error().orElseThrow());
    }
  }

  @Test
  void errorWhoseMessageOverflowsTheStackFailsOnlyItsJob() throws Exception {
    parent.handle(
        (none, job) -> {
          throw new IllegalStateException() {
            @Override
            public String getMessage() {
              return "about " + this;
            }
          };
        });
    count.handle((arguments, job) -> arguments.number());
    try (Worker worker = Worker.builder(queue).start()) {
      String error = failureOf(parent.call(null).retries(0).send()).error().orElseThrow();
      assertTrue(error.contains("HandlerTest"), error);
      assertEquals(1, count.send(new Count(1)).result());
    }
  }

  @Test
  void errorWithVeryManyCausesKeepsItsMessage() {
    parent.handle(
        (none, job) -> {
          Exception error = new Exception("root");
          for (int level = 1; level <= 20_000; level++) {
            error = new Exception("level " + level, error);
          }
          throw error;
        });
    try (Worker worker = Worker.builder(queue).start()) {
      String error = failureOf(parent.call(null).retries(0).send()).error().orElseThrow();
      assertTrue(error.startsWith("java.lang.Exception: level 20000"), error);
    }
  }

  @Test
  void missingNumberAndImpossibleResultFailAtOnce() {
    count.handle((arguments, job) -> arguments.number());
    parent.handle((none, job) -> new Object());
    try (Worker worker = Worker.builder(queue).start()) {
      for (Map<?, ?> invalid : List.of(Map.of(), Map.of("number", 1.5))) {
        Status status = failureOf(queue.job("count", Map.class, Void.class).send(invalid));
        assertTrue(status.error().orElseThrow().startsWith("invalid arguments"));
        assertEquals(1, status.attempts());
      }
      assertTrue(failureOf(parent.send(null)).error().orElseThrow().contains("cannot be stored"));
    }
  }

  @Test
  void parentThatCatchesEverythingStillWaits() throws Exception {
    count.handle((arguments, job) -> arguments.number());
    parent.handle(
        (none, job) -> {
          try {
            return job.gather("parts", List.of(count.call(new Count(1)), count.call(new Count(2))));
          } catch (RuntimeException error) {
            return "too early";
          }
        });
    try (Worker worker = Worker.builder(queue).start()) {
      assertEquals(List.of(1, 2), parent.send(null).result());
    }
  }

  @Test
  void joinInFlightCommitsBeforeAnotherThrowsItsWait() throws Exception {
    List<String> events = new CopyOnWriteArrayList<>();
    CompletableFuture<Void> committing = new CompletableFuture<>();
    List<Call<Integer>> calls = List.of(count.call(new Count(1)));
    count.handle((arguments, job) -> arguments.number());
    parent.handle(
        (none, job) -> {
          if (committing.isDone()) {
            return "woken";
          }
          job.beforeSave(
              () -> {
                if (committing.complete(null)) {
                  LockSupport.parkNanos(Duration.ofMillis(500).toNanos());
                  events.add("commit");
                }
              });
          CompletableFuture.runAsync(() -> job.gather("list", calls));
          committing.join();
          return job.gather(
              "made",
              count,
              () -> {
                try {
                  job.gather("inner", calls);
                } catch (Snooze snooze) {
                  events.add("caught");
                }
                return calls;
              });
        });
    try (Worker worker = Worker.builder(queue).start()) {
      assertEquals("woken", parent.send(null).result());
    }
    assertEquals(List.of("commit", "caught"), events);
  }

  @Test
  void largeJoinReturnsEachEndInOrder() throws Exception {
    count.handle((arguments, job) -> 100 / arguments.number());
    List<Call<Integer>> calls =
        IntStream.range(0, 1100).mapToObj(n -> count.call(new Count(n)).retries(0)).toList();
    parent.handle(
        (none, job) -> {
          List<Run<Integer>> runs = job.gatherSettled("parts", calls);
          return List.of(runs.size(), runs.get(0).status().state(), runs.get(4).result());
        });
    try (Worker worker = Worker.builder(queue).concurrency(100).start()) {
      assertEquals(List.of(1100, "FAILED", 25), parent.send(null).result());
    }
  }

  @Test
  void oneNameForDifferentJoinsFails() {
    count.handle((arguments, job) -> 1);
    parent.handle(
        (none, job) -> {
          job.gather("parts", List.of(count.call(new Count(1))));
          return job.gather("parts", Collections.nCopies(2, count.call(new Count(1))));
        });
    try (Worker worker = Worker.builder(queue).start()) {
      assertTrue(failureOf(parent.send(null)).error().orElseThrow().contains("different calls"));
    }
  }

  @Test
  void checkpointMayHaveTheKeyOfTheEnvelope() throws Exception {
    Map<String, Object> value = Map.of("$waybill", Map.of("later", 1), "value", 2);
    parent.handle(
        (none, job) -> {
          if (job.attempt() == 1) {
            job.save(value);
            throw new IllegalStateException("once");
          }
          return job.checkpoint(Object.class).orElseThrow();
        });
    try (Worker worker = Worker.builder(queue).start()) {
      assertEquals(value, parent.call(null).retryDelay(Duration.ofSeconds(1)).send().result());
    }
  }

  @Test
  void traceReachesJobAndItsChildren() throws Exception {
    String trace = "0af7651916cd43dd8448eb211c80319c";
    JobFunction<Void, String> child = queue.job("child", Void.class, String.class);
    child.handle((none, job) -> Span.current().getSpanContext().getTraceId());
    parent.handle((none, job) -> job.gather("parts", List.of(child.call(null))));
    SpanContext span =
        SpanContext.create(
            trace, "b7ad6b7169203331", TraceFlags.getSampled(), TraceState.getDefault());
    try (Worker worker = Worker.builder(queue).start()) {
      try (Scope scope = Span.wrap(span).makeCurrent()) {
        assertEquals(List.of(trace), parent.send(null).result());
      }
      assertEquals(SpanContext.getInvalid().getTraceId(), child.send(null).result());
    }
  }
}
