package dev.waybill.usage;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.waybill.Job;
import dev.waybill.Run;
import dev.waybill.Stopped;
import dev.waybill.WaybillException;
import dev.waybill.Worker;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.locks.LockSupport;
import org.junit.jupiter.api.Test;

class StoppingTest extends WithServer {
  private final CountDownLatch begun = new CountDownLatch(1);
  private final CompletableFuture<Stopped.Reason> stopped = new CompletableFuture<>();

  /** Waits for its stop, saves while it is interrupted, and later returns what it has saved. */
  private int saveAtStop(Count arguments, Job job) {
    if (job.checkpoint(Integer.class).isEmpty()) {
      begun.countDown();
      while (!Thread.currentThread().isInterrupted()) {
        LockSupport.park();
      }
      stopped.complete(assertThrows(Stopped.class, () -> job.save(arguments.number())).reason());
      throw new IllegalStateException("stopped");
    }
    return job.checkpoint(Integer.class).get() * job.attempt();
  }

  private void assertResumes(Run<Integer> run) throws Exception {
    assertEquals(Stopped.Reason.SHUTDOWN, stopped.get());
    try (Worker worker = Worker.builder(queue).start()) {
      assertEquals(7, run.result());
    }
  }

  @Test
  void drainTimeoutStopsJobWhichResumesInTheSameAttempt() throws Exception {
    Run<Integer> run = count.handle(this::saveAtStop).send(new Count(7));
    try (Worker worker = Worker.builder(queue).drainTimeout(Duration.ofMillis(50)).start()) {
      begun.await();
      assertTrue(worker.isConnected());
    }
    assertResumes(run);
  }

  @Test
  void interruptOfCloseStopsTheJobs() throws Exception {
    final Run<Integer> run = count.handle(this::saveAtStop).send(new Count(7));
    Worker worker = Worker.builder(queue).start();
    begun.await();
    Thread.currentThread().interrupt();
    worker.close();
    assertTrue(Thread.interrupted());
    assertFalse(worker.isConnected());
    assertResumes(run);
  }

  @Test
  void cancelDoesNotInterruptTheNextJob() throws Exception {
    count.handle(this::saveAtStop);
    var look = queue.job("look", Void.class, Boolean.class);
    look.handle((none, job) -> Thread.currentThread().isInterrupted());
    try (Worker worker = Worker.builder(queue).start()) {
      Run<Integer> run = count.send(new Count(7));
      begun.await();
      assertTrue(run.cancel());
      assertEquals(Stopped.Reason.CANCELLED, stopped.get());
      assertFalse(look.send(null).result());
    }
  }

  @Test
  void handlerCanEndItsWorker() throws Exception {
    try (Worker worker = Worker.builder(queue).start()) {
      count.handle(
          (arguments, job) -> {
            worker.close();
            return arguments.number();
          });
      Run<Integer> run = count.send(new Count(7));
      worker.await();
      assertEquals(7, run.result());
    }
  }

  @Test
  void workerWithOnlyStuckJobsFails() throws Exception {
    CompletableFuture<Integer> never = new CompletableFuture<>();
    count.handle(
        (arguments, job) -> {
          begun.countDown();
          return never.join();
        });
    try (Worker worker = Worker.builder(queue).stopTimeout(Duration.ZERO).start()) {
      Run<Integer> run = count.send(new Count(1));
      begun.await();
      run.cancel();
      String message = assertThrows(WaybillException.class, worker::await).getMessage();
      assertTrue(message.contains("stuck") && message.contains(run.id()), message);
    } finally {
      never.complete(0);
    }
  }
}
