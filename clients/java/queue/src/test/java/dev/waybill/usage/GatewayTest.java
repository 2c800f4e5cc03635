package dev.waybill.usage;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.waybill.JobFunction;
import dev.waybill.JobQueue;
import dev.waybill.RejectedException;
import dev.waybill.Run;
import dev.waybill.UnavailableException;
import dev.waybill.Worker;
import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class GatewayTest extends WithServer {
  @Test
  void pageIsAnOutageOnceTheEndpointHasProvedRight() throws Exception {
    try (Gateway gateway = new Gateway()) {
      JobQueue behind = gateway.client().timeout(Duration.ZERO).build().queue(queue.name());
      JobFunction<Void, Void> ping = behind.job("ping", Void.class, Void.class);
      Executable send = () -> ping.send(null);
      gateway.status = 404;
      assertEquals("UNEXPECTED_RESPONSE", assertThrows(RejectedException.class, send).code());
      gateway.status = 0;
      ping.send(null);
      for (int status : new int[] {404, 403, 302}) {
        gateway.status = status;
        assertThrows(UnavailableException.class, send);
      }
      gateway.status = 413;
      assertEquals("PAYLOAD_TOO_LARGE", assertThrows(RejectedException.class, send).code());
    }
  }

  @Test
  void busyWorkerNeedsNoPingAndOutlastsPages() throws Exception {
    try (Gateway gateway = new Gateway()) {
      JobQueue behind = gateway.client().build().queue(queue.name());
      JobFunction<Count, Integer> slow = behind.job("count", Count.class, Integer.class);
      slow.handle(
          (arguments, job) -> {
            gateway.status = 404;
            try {
              // The server gives a worker up 13 s after its stream has opened, if that has no ping.
              assertTrue(gateway.refusedStreams.tryAcquire(13, TimeUnit.SECONDS));
              assertTrue(gateway.refusedStreams.tryAcquire(13, TimeUnit.SECONDS));
            } finally {
              gateway.status = 0;
            }
            return job.attempt();
          });
      Run<Integer> run = count.call(new Count(1)).retries(0).send();
      try (Worker worker = Worker.builder(behind).start()) {
        assertEquals(1, run.result());
        until(worker::isConnected);
      }
    }
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void workerThatMustEndInAnOutageNamesItsFinishedJob(boolean hasRunningJob) throws Exception {
    CountDownLatch begun = new CountDownLatch(hasRunningJob ? 2 : 1);
    CompletableFuture<Integer> outage = new CompletableFuture<>();
    CompletableFuture<Integer> never = new CompletableFuture<>();
    final Run<Integer> finished = count.send(new Count(0));
    final Run<Integer> running = hasRunningJob ? count.send(new Count(1)) : null;
    ByteArrayOutputStream output = new ByteArrayOutputStream();
    PrintStream usual = System.err;
    System.setErr(new PrintStream(output, true, UTF_8));
    try (Gateway gateway = new Gateway()) {
      JobQueue behind = gateway.client().build().queue(queue.name());
      JobFunction<Count, Integer> last = behind.job("count", Count.class, Integer.class);
      last.handle(
          (arguments, job) -> {
            begun.countDown();
            return arguments.number() == 0 ? outage.join() : never.join();
          });
      Worker.Builder builder = Worker.builder(behind).concurrency(2).drainTimeout(Duration.ZERO);
      try (Worker worker = builder.start()) {
        begun.await();
        gateway.status = 503;
        outage.complete(0);
      }
    } finally {
      System.setErr(usual);
      never.complete(0);
    }
    String log = output.toString(UTF_8);
    assertTrue(log.contains(finished.id() + " has ended, but the server has not confirmed"), log);
    assertFalse(hasRunningJob && log.contains(running.id() + " has ended"), log);
    assertEquals(hasRunningJob, log.contains("have not ended in time"), log);
  }
}
