package dev.waybill.usage;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.waybill.JobNotFoundException;
import dev.waybill.RejectedException;
import dev.waybill.Run;
import dev.waybill.Status;
import dev.waybill.Worker;
import java.time.Duration;
import java.util.concurrent.TimeoutException;
import org.junit.jupiter.api.Test;

class ManagingTest extends WithServer {
  @Test
  void pausedQueueTakesJobsAndRunsThemOnceResumed() throws Exception {
    assertEquals("QUEUE_NOT_FOUND", assertThrows(RejectedException.class, queue::pause).code());
    count.handle((arguments, job) -> arguments.number());
    Run<Integer> early = count.send(new Count(1));
    queue.pause();
    try (Worker worker = Worker.builder(queue).start()) {
      until(worker::isConnected);
      Run<Integer> late = count.send(new Count(2));
      assertThrows(TimeoutException.class, () -> late.result(Duration.ofMillis(300)));
      assertEquals(Status.State.WAITING, early.status().state());
      queue.resume();
      assertEquals(3, early.result() + late.result());
    }
  }

  @Test
  void heldTenantWaitsWhileOthersRun() throws Exception {
    count.handle((arguments, job) -> arguments.number());
    Run<Integer> held = count.call(new Count(1)).tenant("acme").send();
    assertThrows(NullPointerException.class, () -> queue.pauseTenant(null));
    queue.pauseTenant("acme");
    try (Worker worker = Worker.builder(queue).start()) {
      until(worker::isConnected);
      assertEquals(2, count.send(new Count(2)).result());
      assertEquals(Status.State.WAITING, held.status().state());
      queue.resumeTenant("acme");
      assertEquals(1, held.result());
    }
  }

  @Test
  void deletionDropsTheJobsAndCanBeRepeated() {
    final Run<Integer> old = count.send(new Count(1));
    queue.delete();
    queue.delete();
    assertEquals("QUEUE_NOT_FOUND", assertThrows(RejectedException.class, queue::resume).code());
    assertEquals(Status.State.WAITING, count.send(new Count(2)).status().state());
    assertThrows(JobNotFoundException.class, old::status);
  }
}
