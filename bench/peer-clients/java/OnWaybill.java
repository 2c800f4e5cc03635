import dev.waybill.*;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;

/** OnWaybill WARM_UP JOBS: sends a backlog, works it off, and prints the jobs per second. */
public class OnWaybill {
  record Arguments(String body) {}

  public static void main(String[] words) throws InterruptedException {
    Backlog backlog = new Backlog(words[0], words[1]);
    JobQueue queue = WaybillClient.create().queue("bench");
    JobFunction<Arguments, Integer> measure = queue.job("measure", Arguments.class, Integer.class);
    measure.handle(
        (arguments, job) -> {
          backlog.count();
          return arguments.body().length();
        });
    for (int sent = 0; sent < backlog.total; sent += Backlog.BATCH) {
      IntStream.range(sent, Math.min(sent + Backlog.BATCH, backlog.total))
          .mapToObj(index -> measure.call(new Arguments(Backlog.BODY)).sendAsync())
          .toList()
          .forEach(CompletableFuture::join);
    }
    try (Worker worker = Worker.builder(queue).concurrency(Backlog.CONCURRENCY).start()) {
      backlog.awaitLastJob();
    }
    backlog.printRate();
  }
}
