import dev.waybill.JobFunction;
import dev.waybill.WaybillClient;
import dev.waybill.Worker;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Path;
import java.time.Instant;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;

/** Loads an application with its jars in a class loader of its own, as Spring Boot's jar does. */
public class Nested {
  public static void main(String[] arguments) throws Exception {
    String[] paths = arguments[0].split(":");
    URL[] urls = new URL[paths.length];
    for (int index = 0; index < paths.length; index++) {
      urls[index] = Path.of(paths[index]).toUri().toURL();
    }
    ClassLoader loader = new URLClassLoader(urls, ClassLoader.getPlatformClassLoader());
    ((Callable<?>) loader.loadClass("Nested$Application").getConstructor().newInstance()).call();
  }

  public static class Application implements Callable<Void> {
    public record Visit(Instant time) {}

    @Override
    public Void call() throws Exception {
      // The first use has the system's loader as its context, like a task of a parallel stream.
      var queue = WaybillClient.create().queue("visits");
      JobFunction<Visit, Instant> echo = queue.job("echo", Visit.class, Instant.class);
      echo.handle((visit, job) -> visit.time());
      try (Worker worker = Worker.builder(queue).start()) {
        System.out.println(echo.send(new Visit(Instant.EPOCH)).result());
      }

      ClassLoader own = getClass().getClassLoader();
      Thread.currentThread().setContextClassLoader(own);
      // Nobody waits for these futures themselves, since a waiting thread may run their callbacks.
      CompletableFuture<ClassLoader> seen = new CompletableFuture<>();
      Thread sender = Thread.currentThread();
      while (!seen.isDone()) {
        CompletableFuture<Void> ended = new CompletableFuture<>();
        echo.call(new Visit(Instant.EPOCH)).sendAsync().thenRun(() -> {
          if (Thread.currentThread() != sender) {
            seen.complete(Thread.currentThread().getContextClassLoader());
          }
          ended.complete(null);
        });
        ended.get();
      }
      System.out.println("the callback has " + (seen.get() == own ? "the sender's loader" : seen));
      return null;
    }
  }
}
