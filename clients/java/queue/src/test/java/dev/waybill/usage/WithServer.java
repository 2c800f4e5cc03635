package dev.waybill.usage;

import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.waybill.JobFailedException;
import dev.waybill.JobFunction;
import dev.waybill.JobQueue;
import dev.waybill.Run;
import dev.waybill.Status;
import dev.waybill.TestServer;
import dev.waybill.WaybillClient;
import java.util.UUID;
import java.util.concurrent.Callable;
import org.junit.jupiter.api.Timeout;

/** Gives each test a queue of its own, at one server that ends with the process. */
@Timeout(120)
abstract class WithServer {
  record Count(int number) {}

  static final TestServer SERVER = TestServer.start();

  final WaybillClient client = SERVER.client();
  final JobQueue queue = client.queue(newName());
  final JobFunction<Count, Integer> count = queue.job("count", Count.class, Integer.class);

  static String newName() {
    return UUID.randomUUID().toString();
  }

  static Status failureOf(Run<?> run) {
    return assertThrows(JobFailedException.class, run::result).status();
  }

  static void until(Callable<Boolean> condition) throws Exception {
    while (!condition.call()) {
      Thread.sleep(20);
    }
  }
}
