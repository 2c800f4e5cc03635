import com.zaxxer.hikari.HikariDataSource;
import java.util.stream.IntStream;
import org.jobrunr.configuration.JobRunr;
import org.jobrunr.jobs.lambdas.JobRequest;
import org.jobrunr.jobs.lambdas.JobRequestHandler;
import org.jobrunr.jobs.states.StateName;
import org.jobrunr.server.BackgroundJobServerConfiguration;
import org.jobrunr.storage.sql.common.SqlStorageProviderFactory;

/** OnJobRunr WARM_UP JOBS CONNECTIONS: the same as OnWaybill, with the database in JDBC_URL. */
public class OnJobRunr {
  private static Backlog backlog;

  public record Arguments(String body) implements JobRequest {
    @Override
    public Class<Handler> getJobRequestHandler() {
      return Handler.class;
    }
  }

  public static class Handler implements JobRequestHandler<Arguments> {
    @Override
    public void run(Arguments arguments) {
      backlog.count();
    }
  }

  public static void main(String[] words) throws InterruptedException {
    backlog = new Backlog(words[0], words[1]);
    HikariDataSource pool = new HikariDataSource();
    pool.setJdbcUrl(System.getenv("JDBC_URL"));
    pool.setMaximumPoolSize(Integer.parseInt(words[2]));
    var storage = SqlStorageProviderFactory.using(pool);
    var settings =
        BackgroundJobServerConfiguration.usingStandardBackgroundJobServerConfiguration()
            .andWorkerCount(Backlog.CONCURRENCY)
            .andPollIntervalInSeconds(5);
    var scheduler =
        JobRunr.configure()
            .useStorageProvider(storage)
            .useBackgroundJobServer(settings, false)
            .initialize()
            .getJobRequestScheduler();
    scheduler.enqueue(IntStream.range(0, backlog.total).mapToObj(n -> new Arguments(Backlog.BODY)));
    JobRunr.getBackgroundJobServer().start();
    backlog.awaitLastJob();
    while (storage.countJobs(StateName.SUCCEEDED) < backlog.total) {
      Thread.sleep(10);
    }
    backlog.printRate();
    Runtime.getRuntime().halt(0);
  }
}
