import dev.waybill.JobFunction;
import dev.waybill.JobQueue;
import dev.waybill.Run;
import dev.waybill.WaybillClient;
import dev.waybill.WaybillException;
import dev.waybill.Worker;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;

/** A process that can make no thread during a send, and between two lines of input. */
public class Starved {
  private static volatile boolean isStarved;

  /** A limit on processes does not bind root, so the constructor of each thread fails instead. */
  private static final ThreadLocal<Object> LIMIT = new InheritableThreadLocal<>() {
    @Override
    protected Object childValue(Object parents) {
      if (isStarved) {
        throw new OutOfMemoryError("unable to create native thread");
      }
      return parents;
    }
  };

  public static void main(String[] arguments) throws Exception {
    LIMIT.set("inherited");
    JobQueue queue = WaybillClient.create().queue("starved");
    CountDownLatch relief = new CountDownLatch(1);
    JobFunction<Void, Void> hold = queue.job("hold", Void.class, Void.class).handle((none, job) -> {
      System.out.println("holding " + job.id());
      relief.await();
      return null;
    });

    isStarved = true;
    CompletableFuture<Run<Void>> sent = hold.call(null).sendAsync();
    isStarved = false;
    System.out.println("= " + sent.get().status().state());

    Worker worker = Worker.builder(queue).concurrency(16).start();
    System.in.read();
    isStarved = true;
    System.out.println("starved now");
    System.in.read();
    isStarved = false;
    relief.countDown();
    try {
      worker.await();
    } catch (WaybillException error) {
      System.out.println("= " + error.getCause().getClass().getSimpleName());
    }
    Worker.builder(queue).run();
  }
}
