package pool;

import dev.waybill.Job;
import dev.waybill.spring.WaybillJob;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.time.Instant;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;

/** The job of pool_job.py in a Spring application, which has no settings but those of its pod. */
@SpringBootApplication
public class SpringWorker {
  public record Work(String name, double seconds) {}

  /** Takes this long, or until a file has the job's name. */
  @WaybillJob(queue = "${WAYBILL_QUEUE}")
  public void work(Work work, Job job) throws IOException, InterruptedException {
    note("started", work, job);
    Instant end = Instant.now().plusSeconds((long) work.seconds());
    while (Instant.now().isBefore(end) && !Files.exists(Path.of(work.name()))) {
      Thread.sleep(500);
    }
    note("finished", work, job);
  }

  private static void note(String kind, Work work, Job job) throws IOException {
    String pod = Files.readAllLines(Path.of("/proc/sys/kernel/hostname")).get(0);
    String line = kind + " " + work.name() + " " + pod + " " + job.attempt() + "\n";
    Files.writeString(Path.of("events"), line, StandardOpenOption.APPEND);
  }

  public static void main(String[] arguments) {
    SpringApplication.run(SpringWorker.class, arguments);
  }
}
