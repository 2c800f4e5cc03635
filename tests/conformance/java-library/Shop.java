package shop;

import dev.waybill.Fail;
import dev.waybill.WaybillClient;
import dev.waybill.spring.WaybillAutoConfiguration;
import dev.waybill.spring.WaybillJob;
import dev.waybill.spring.WaybillOutbox;
import io.micrometer.core.instrument.MeterRegistry;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.availability.ApplicationAvailability;
import org.springframework.boot.availability.ApplicationAvailabilityBean;
import org.springframework.boot.availability.LivenessState;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Lazy;
import org.springframework.core.env.MapPropertySource;
import org.springframework.expression.spel.standard.SpelExpressionParser;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;

/** An application around the page's beans. It answers each line of its input on a line with `= `. */
@SpringBootApplication
public class Shop {
  @Lazy
  @Service
  public static class Imports {
    public record User(String name) {}

    private final JdbcTemplate jdbc;

    Imports(JdbcTemplate jdbc) {
      this.jdbc = jdbc;
    }

    @Transactional
    @WaybillJob(queue = "${imports.queue:imports}", name = "reject")
    public void insertAndFail(User user) {
      jdbc.update("insert into users (name) values (?)", user.name());
      throw new Fail("rejected");
    }

    @WaybillJob(queue = "imports")
    void slow(User user) throws InterruptedException {
      System.out.println("importing " + user.name());
      while (!Files.exists(Path.of("open"))) {
        Thread.sleep(50);
      }
      jdbc.update("insert into users (name) values (?)", user.name());
    }
  }

  public record Page<T>(List<T> items) {}

  public abstract static class Reader<T> {
    abstract String nameOf(T item);

    @Transactional
    @WaybillJob(queue = "imports", cron = "${imports.cron:-}")
    public String first(Page<T> page) {
      return nameOf(page.items().get(0));
    }
  }

  @Service
  public static class UserReader extends Reader<Imports.User> {
    @Override
    String nameOf(Imports.User user) {
      return user.name();
    }
  }

  static class PlainArgument {
    @WaybillJob(queue = "mistakes")
    void greet(String name) {}
  }

  static class EarlyReturn {
    @WaybillJob(queue = "mistakes")
    CompletableFuture<String> greet() {
      return new CompletableFuture<>();
    }
  }

  static class CronWithSeconds {
    @WaybillJob(queue = "mistakes", cron = "0 0 7 * * *")
    void greet() {}
  }

  /** A second context in the same process, with one faulty bean. */
  static ApplicationContext mistaken;

  static Object startWith(Class<?> bean) {
    return startWith(bean, Map.of());
  }

  static Object startWith(Class<?> bean, Map<String, Object> settings) {
    var context = new AnnotationConfigApplicationContext();
    context.getEnvironment().getPropertySources().addFirst(new MapPropertySource("own", settings));
    context.register(bean, WaybillAutoConfiguration.class, ApplicationAvailabilityBean.class);
    context.refresh();
    mistaken = context;
    return "started";
  }

  public static void main(String[] arguments) {
    ApplicationContext context = SpringApplication.run(Shop.class, arguments);
    Scanner input = new Scanner(System.in);
    while (input.hasNextLine()) {
      String[] words = input.nextLine().split(" ");
      System.out.println("= " + orError(() -> answer(context, words)));
    }
  }

  static Object answer(ApplicationContext context, String[] words) {
    return switch (words[0]) {
      case "sign-up" -> context.getBean(Signups.class).signUp(words[1]).id();
      case "outside" -> {
        var queue = context.getBean(WaybillClient.class).queue("mails");
        var call = queue.job("digest", Void.class, Void.class).call(null);
        yield context.getBean(WaybillOutbox.class).send(call);
      }
      // Spring Boot 3 and 4 have the endpoint in different packages.
      case "health" ->
          new SpelExpressionParser()
              .parseExpression("healthForPath('waybill').status")
              .getValue(context.getBean("healthEndpoint"));
      case "plain-argument" -> startWith(PlainArgument.class);
      case "early-return" -> startWith(EarlyReturn.class);
      case "cron-with-seconds" -> startWith(CronWithSeconds.class);
      case "own-client" -> startWith(OwnClient.class, Map.of(words[1], words[2]));
      case "liveness" -> mistaken.getBean(ApplicationAvailability.class).getState(LivenessState.class);
      default ->
          context
              .getBean(MeterRegistry.class)
              .get("waybill.job")
              .tags("queue", words[1], "function", words[2], "outcome", words[3])
              .timer()
              .count();
    };
  }

  static Object orError(Supplier<Object> action) {
    try {
      return action.get();
    } catch (RuntimeException error) {
      return error.getClass().getSimpleName();
    }
  }
}

/** It stands outside Shop, because Spring would take a nested class for a part of that. */
class OwnClient {
  @Bean
  WaybillClient client() {
    return WaybillClient.create();
  }

  @WaybillJob(queue = "own")
  void greet() {}
}
