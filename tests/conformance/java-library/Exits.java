import dev.waybill.JobQueue;
import dev.waybill.QueueSettings;
import dev.waybill.WaybillClient;
import dev.waybill.Worker;
import java.util.concurrent.CountDownLatch;

/** One job calls System.exit after a first line of input, and another ends after a second. */
public class Exits {
  public static void main(String[] arguments) throws InterruptedException {
    JobQueue queue = WaybillClient.create().queue("exits", new QueueSettings().retries(0));
    CountDownLatch firstLine = new CountDownLatch(1);
    queue.job("exit", Void.class, Void.class).handle((none, job) -> {
      System.out.println("began exit");
      System.in.read();
      firstLine.countDown();
      System.exit(3);
      return null;
    });
    queue.job("outlast", Void.class, Integer.class).handle((none, job) -> {
      System.out.println("began outlast");
      firstLine.await();
      return System.in.read();
    });
    Worker.builder(queue).concurrency(2).run();
  }
}
