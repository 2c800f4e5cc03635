package dev.waybill.usage;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.waybill.JobFunction;
import dev.waybill.JobQueue;
import dev.waybill.RejectedException;
import dev.waybill.Run;
import dev.waybill.UnavailableException;
import dev.waybill.Worker;
import java.time.Duration;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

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
}
