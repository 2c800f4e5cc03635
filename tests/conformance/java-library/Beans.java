package beans;

import dev.waybill.Call;
import dev.waybill.Job;
import dev.waybill.JobFailedException;
import dev.waybill.Run;
import dev.waybill.Snooze;
import dev.waybill.WaybillClient;
import dev.waybill.spring.WaybillAutoConfiguration;
import dev.waybill.spring.WaybillJob;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.Semaphore;
import org.slf4j.MDC;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.context.annotation.Scope;
import org.springframework.context.annotation.ScopedProxyMode;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionTemplate;

/** Proxied beans, each in a context of its own. It prints a line for each case. */
public class Beans {
  private static final Duration PATIENCE = Duration.ofSeconds(60);
  private static final Semaphore BEGUN = new Semaphore(0);
  private static final WaybillClient CLIENT = WaybillClient.create();
  private static JdbcTemplate jdbc;

  @EnableTransactionManagement
  static class Transactions {
    @Bean
    DataSourceTransactionManager manager() {
      return new DataSourceTransactionManager(jdbc.getDataSource());
    }
  }

  static class FinalMethod {
    private final StringBuilder text = new StringBuilder("set");

    @Transactional
    public void save() {}

    @WaybillJob(queue = "final")
    public final String run() {
      return text.toString();
    }
  }

  interface Task {
    String run(Job job) throws InterruptedException;
  }

  @Scope(value = "prototype", proxyMode = ScopedProxyMode.INTERFACES)
  static class Scoped implements Task {
    @WaybillJob(queue = "scoped")
    public String run(Job job) {
      return "found";
    }
  }

  static class Stopped {
    @Transactional
    @WaybillJob(queue = "stopped")
    public String run(Job job) throws InterruptedException {
      jdbc.update("insert into users (name) values (?)", job.id());
      BEGUN.release();
      Thread.sleep(Long.MAX_VALUE);
      return "";
    }
  }

  @Scope(value = "prototype", proxyMode = ScopedProxyMode.TARGET_CLASS)
  static class ScopedStopped extends Stopped {}

  static class StoppedTask extends Stopped implements Task {}

  static class SelfInjected extends Stopped {
    @Autowired SelfInjected self;
  }

  static class Ledger {
    @Transactional
    public void book(Job job) {
      Writer.insert(job);
    }
  }

  @Import(Ledger.class)
  static class Writer {
    @Autowired Ledger ledger;
    @Autowired DataSourceTransactionManager manager;
    @Autowired WaybillClient client;

    @Transactional
    @WaybillJob(queue = "writer")
    public void save(Job job) {
      insert(job);
      job.save(1);
    }

    @Transactional
    @WaybillJob(queue = "writer")
    public void gather(Job job) {
      insert(job);
      job.gather("none", List.of());
    }

    /** A join may begin while the transaction is suspended, and its wait ends up inside. */
    @Transactional
    @WaybillJob(queue = "writer")
    public void caught(Job job) {
      Call<Void> child = client.queue("writer").job("step", Void.class, Void.class).call(null);
      TransactionTemplate outside = new TransactionTemplate(manager);
      outside.setPropagationBehavior(TransactionDefinition.PROPAGATION_NOT_SUPPORTED);
      try {
        outside.executeWithoutResult(_ -> job.gather("one", List.of(child)));
      } catch (Snooze snooze) {
        insert(job);
      }
    }

    @WaybillJob(queue = "writer")
    public void delegated(Job job) {
      Call<Void> child = client.queue("writer").job("step", Void.class, Void.class).call(null);
      try {
        job.gather("one", List.of(child));
      } catch (Snooze snooze) {
        ledger.book(job);
      }
    }

    @WaybillJob(queue = "writer")
    public void step(Job job) {
      new TransactionTemplate(manager).executeWithoutResult(_ -> insert(job));
      job.save(1);
    }

    @Transactional
    @WaybillJob(queue = "writer")
    public Object opaque(Job job) {
      insert(job);
      return new Object();
    }

    @Transactional
    @WaybillJob(queue = "writer")
    public String huge(Job job) {
      insert(job);
      return "x".repeat(4 << 20);
    }

    private static void insert(Job job) {
      jdbc.update("insert into users (name) values (?)", job.id());
    }
  }

  static class Untidy {
    @WaybillJob(queue = "untidy")
    public String run() {
      String earlier = MDC.get("user");
      MDC.put("user", "ada");
      return earlier;
    }
  }

  public static void main(String[] arguments) throws Exception {
    jdbc = new JdbcTemplate(new DriverManagerDataSource(arguments[0]));
    show("final method", () -> resultOf(FinalMethod.class, "final"));
    show("scoped interface", () -> resultOf(Scoped.class, "scoped"));
    show("rows after a stop", () -> rowsAfterStop(Stopped.class));
    show("rows after a stop, scoped", () -> rowsAfterStop(ScopedStopped.class));
    show("rows after a stop, interface", () -> rowsAfterStop(StoppedTask.class));
    show("rows after a stop, self-injected", () -> rowsAfterStop(SelfInjected.class));
    try (var context = start(Writer.class)) {
      for (String function :
          List.of("save", "gather", "caught", "delegated", "step", "opaque", "huge")) {
        show(function, () -> endAndRows(function));
      }
    }
    show("log contexts of other jobs", Beans::inheritedContexts);
    Pools.sendAll(arguments[0]);
  }

  private static void show(String name, Callable<Object> action) {
    try {
      System.out.println("= " + name + ": " + action.call());
    } catch (Exception error) {
      error.printStackTrace();
      System.out.println("= " + name + ": " + error.getClass().getSimpleName());
    }
  }

  private static Object resultOf(Class<?> bean, String queue) throws Exception {
    try (var context = start(bean)) {
      return send(queue).result(PATIENCE);
    }
  }

  private static Object rowsAfterStop(Class<?> bean) throws Exception {
    Run<String> run = send("stopped");
    try (var context = start(bean)) {
      BEGUN.acquire();
      run.cancel();
    }
    return rowsOf(run);
  }

  private static Object endAndRows(String function) throws Exception {
    Run<Void> run = CLIENT.queue("writer").job(function, Void.class, Void.class).call(null).send();
    try {
      run.result(PATIENCE);
      return "succeeded with rows: " + rowsOf(run);
    } catch (JobFailedException error) {
      return "failed with rows: " + rowsOf(run);
    }
  }

  private static Long rowsOf(Run<?> run) {
    return jdbc.queryForObject("select count(*) from users where name = ?", Long.class, run.id());
  }

  private static Object inheritedContexts() throws Exception {
    int count = 0;
    try (var context = start(Untidy.class)) {
      for (int index = 0; index < 20; index++) {
        count += send("untidy").result(PATIENCE) == null ? 0 : 1;
      }
    }
    return count;
  }

  private static Run<String> send(String queue) {
    return CLIENT.queue(queue).job("run", Void.class, String.class).call(null).retries(0).send();
  }

  private static AnnotationConfigApplicationContext start(Class<?> bean) {
    return new AnnotationConfigApplicationContext(
        bean, Transactions.class, WaybillAutoConfiguration.class);
  }
}
