package dev.waybill.usage;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.waybill.Call;
import dev.waybill.JobFunction;
import dev.waybill.JobQueue;
import dev.waybill.QueueSettings;
import dev.waybill.RejectedException;
import dev.waybill.Run;
import dev.waybill.Schedule;
import dev.waybill.Status;
import dev.waybill.UnavailableException;
import dev.waybill.WaybillClient;
import dev.waybill.Worker;
import java.math.BigDecimal;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.time.Duration;
import java.time.Instant;
import java.time.LocalDate;
import java.time.OffsetDateTime;
import java.time.ZoneOffset;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeoutException;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

class SendingTest extends WithServer {
  record Invoice(
      BigDecimal total, LocalDate due, OffsetDateTime at, Duration term, Optional<String> note) {}

  @Test
  void typedValuesArriveUnchanged() throws Exception {
    Invoice invoice =
        new Invoice(
            new BigDecimal("12345678901234567890.10"),
            LocalDate.of(2030, 1, 31),
            OffsetDateTime.parse("2030-01-31T10:00:00.123456789+05:30"),
            Duration.ofDays(30),
            Optional.empty());
    JobFunction<Invoice, Invoice> echo = queue.job("echo", Invoice.class, Invoice.class);
    echo.handle(
        (arguments, job) -> {
          job.save(arguments);
          return job.checkpoint(Invoice.class).orElseThrow();
        });
    try (Worker worker = Worker.builder(queue).start()) {
      assertEquals(invoice, echo.send(invoice).result());
    }
  }

  @Test
  void overlappingSendsKeepTheOrderOfTheirKey() throws Exception {
    JobQueue ordered = client.queue(newName(), new QueueSettings().ordered(true));
    List<Integer> seen = new CopyOnWriteArrayList<>();
    JobFunction<Count, Boolean> note = ordered.job("note", Count.class, Boolean.class);
    note.handle((arguments, job) -> seen.add(arguments.number()));
    List<Integer> numbers = IntStream.range(0, 50).boxed().toList();
    List<CompletableFuture<Run<Boolean>>> sends =
        numbers.stream().map(n -> note.call(new Count(n)).orderKey("cart").sendAsync()).toList();
    try (Worker worker = Worker.builder(ordered).concurrency(8).start()) {
      sends.get(49).get().result();
    }
    assertEquals(numbers, seen);
  }

  @Test
  void oneRefusedSendLeavesTheOthersOfItsBatch() throws Exception {
    Call<Integer> call = count.call(new Count(1));
    List<CompletableFuture<Run<Integer>>> sends =
        List.of(call.sendAsync(), call.retries(-1).sendAsync(), call.sendAsync());
    ExecutionException refusal = assertThrows(ExecutionException.class, sends.get(1)::get);
    assertInstanceOf(RejectedException.class, refusal.getCause());
    assertNotEquals(sends.get(0).get().id(), sends.get(2).get().id());
    assertEquals(Status.State.WAITING, sends.get(2).get().status().state());
  }

  @Test
  void callbackOfOneSendMayWaitForAnother() throws Exception {
    Call<Integer> call = count.call(new Count(1));
    Run<Integer> second = call.sendAsync().thenApply(first -> call.send()).get();
    assertEquals(Status.State.WAITING, second.status().state());
  }

  @Test
  void everySettingAndOptionIsKnownToTheServer() {
    Duration hour = Duration.ofHours(1);
    QueueSettings settings =
        new QueueSettings()
            .retries(2)
            .retryDelay(hour)
            .maxRetryDelay(hour)
            .retryJitterPercent(10)
            .jobTimeout(hour)
            .stallTimeout(hour.dividedBy(2))
            .expireAfter(hour)
            .lateAfter(hour)
            .keepFailed(hour)
            .concurrencyLimit(9)
            .tenantConcurrencyLimit(3)
            .rateLimit("10/s")
            .tenantRateLimit("30/m")
            .maxUnfinished(100)
            .maxUnfinishedBytes(1 << 24);
    Call<Integer> call =
        client
            .queue(newName(), settings)
            .job("count", Count.class, Integer.class)
            .withDefaults(usual -> usual.retryDelay(hour).maxRetryDelay(hour).retryJitterPercent(5))
            .call(new Count(1));
    Instant later = Instant.now().plus(hour);
    Run<Integer> run = call.runAt(later).expireAt(later.plus(hour)).jobTimeout(hour).send();
    assertEquals(Status.State.SCHEDULED, run.status().state());
    assertEquals(Status.State.WAITING, call.expireAfter(hour).send().status().state());
    assertThrows(RejectedException.class, call.jobTimeout(hour.multipliedBy(2))::send);
  }

  @Test
  void uniqueKeyCanEndWithTheStart() throws Exception {
    CountDownLatch gate = new CountDownLatch(1);
    count.handle(
        (arguments, job) -> {
          gate.await();
          return 1;
        });
    Call<Integer> call = count.call(new Count(1)).uniqueKey("key").uniqueUntilStarted();
    Run<Integer> first = call.send();
    assertEquals(first.id(), call.send().id());
    try (Worker worker = Worker.builder(queue).drainTimeout(Duration.ZERO).start()) {
      until(() -> !call.send().id().equals(first.id()));
      assertEquals(Status.State.RUNNING, first.status().state());
    }
  }

  @Test
  void waitEndsAtItsTimeoutOrAnInterruptButSendDoesNot() {
    Thread.currentThread().interrupt();
    Run<Integer> run = count.send(new Count(1));
    assertEquals(Status.State.WAITING, run.status().state());
    assertThrows(InterruptedException.class, run::result);
    assertFalse(Thread.interrupted());
    assertThrows(TimeoutException.class, () -> run.result(Duration.ofMillis(50)));
  }

  @Test
  void absentServerIsNamedWithAdvice() throws Exception {
    // It keeps the port from other programs, and accepts no connection.
    try (Socket deaf = new Socket()) {
      deaf.bind(new InetSocketAddress("127.0.0.1", 0));
      String endpoint = "127.0.0.1:" + deaf.getLocalPort();
      WaybillClient impatient =
          WaybillClient.builder().endpoint(endpoint).timeout(Duration.ofMillis(200)).build();
      JobFunction<Void, Void> ping = impatient.queue("pings").job("ping", Void.class, Void.class);
      String message = assertThrows(UnavailableException.class, () -> ping.send(null)).getMessage();
      assertTrue(message.contains(endpoint) && message.contains("WAYBILL_ENDPOINT"), message);
    }
  }

  @Test
  void invalidSchedulesAreRefused() {
    Call<Integer> call = count.call(new Count(1));
    queue.putSchedule(Schedule.cron("0 0 29 2 *", call).timezone(ZoneOffset.UTC));
    assertTrue(queue.deleteSchedule("count"));
    assertFalse(queue.deleteSchedule("count"));
    Executable withSeconds = () -> queue.putSchedule(Schedule.cron("0 0 0 * * *", call));
    assertEquals("INVALID_SCHEDULE", assertThrows(RejectedException.class, withSeconds).code());
  }

  @Test
  void endpointThatNamesNoServerIsRefused() {
    for (String text : List.of("", "http://", "localhost:65536", "localhost?a", "localhost#a")) {
      assertThrows(IllegalArgumentException.class, WaybillClient.builder().endpoint(text)::build);
    }
    Executable build = WaybillClient.builder().endpoint("my_server:8081")::build;
    assertTrue(assertThrows(IllegalArgumentException.class, build).getMessage().contains("no _"));
  }

  @Test
  void mistakesAreRefusedBeforeAnyRequest() {
    Call<Integer> call = count.call(new Count(1));
    List<Executable> mistakes =
        List.of(
            () -> client.queue("a/b"),
            () -> queue.job("waybill.tick", Void.class, Void.class),
            () -> queue.job("text", String.class, Void.class).call("no object"),
            () -> call.priority(10),
            () -> call.delay(Duration.ofSeconds(-1)),
            () -> call.id(" "),
            () -> call.metadata("user", "two\nlines"),
            () -> call.tenant(String.valueOf(Character.MIN_SURROGATE)),
            () -> Schedule.cron("* * * * *", call.id("one")),
            () -> Worker.builder(),
            () -> Worker.builder(queue, SERVER.client().queue("other")),
            () -> Worker.builder(queue).concurrency(0),
            () -> WaybillClient.builder().endpoint("ftp://" + SERVER.endpoint()).build(),
            () -> WaybillClient.builder().credentials("shop", "").build(),
            () -> WaybillClient.builder().outboxSchema("a\"b").build());
    mistakes.forEach(mistake -> assertThrows(IllegalArgumentException.class, mistake));
    count.handle((arguments, job) -> 1);
    assertThrows(IllegalStateException.class, () -> count.handle((arguments, job) -> 2));
  }
}
