package dev.waybill.spring;

import dev.waybill.JobQueue;
import dev.waybill.WaybillClient;
import dev.waybill.WaybillException;
import dev.waybill.Worker;
import io.micrometer.observation.ObservationRegistry;
import java.util.Optional;
import java.util.Set;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.boot.availability.AvailabilityChangeEvent;
import org.springframework.boot.availability.LivenessState;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.SmartLifecycle;
import org.springframework.util.ClassUtils;

/** Runs the application's one worker. It starts last, and drains before any other bean stops. */
final class WorkerLifecycle implements SmartInitializingSingleton, SmartLifecycle {
  /** A status of Spring's health endpoint, and its cause. */
  record Health(String status, String worker) {}

  private static final String WATCH = "waybill-watch";

  private final ConfigurableApplicationContext context;
  private final WaybillClient client;
  private final WaybillProperties properties;
  private Set<JobQueue> queues = Set.of();
  private volatile Worker worker;
  private volatile WaybillException failure;

  WorkerLifecycle(
      ConfigurableApplicationContext context, WaybillClient client, WaybillProperties properties) {
    this.context = context;
    // An application may have defined the client itself.
    this.client = properties.withQueues(client);
    this.properties = properties;
  }

  @Override
  public void afterSingletonsInstantiated() {
    queues = JobMethods.register(context.getBeanFactory(), client);
    if (ClassUtils.isPresent(WaybillAutoConfiguration.TRANSACTIONS, context.getClassLoader())) {
      queues.forEach(queue -> queue.aroundJob(JobTransactions::guardSaves));
    }
    context
        .getBeanProvider(ObservationRegistry.class)
        .ifUnique(
            registry ->
                queues.forEach(queue -> queue.aroundJob(new JobObserver(registry, queue.name()))));
  }

  @Override
  public void start() {
    if (queues.isEmpty() || !properties.work()) {
      return;
    }
    failure = null;
    Worker started = properties.worker(queues.toArray(JobQueue[]::new)).start();
    worker = started;
    new Thread(() -> watch(started), WATCH).start();
  }

  /** It blocks, because Spring gives a stop in the background only 30 s, and a job takes hours. */
  @Override
  public void stop() {
    if (worker != null) {
      worker.close();
      worker = null;
    }
  }

  @Override
  public boolean isRunning() {
    return worker != null;
  }

  Health health() {
    Worker current = worker;
    if (current == null) {
      return new Health("UP", "none in this process");
    }
    if (failure != null) {
      return new Health("DOWN", failure.getMessage());
    }
    return current.isConnected() ? new Health("UP", "connected") : new Health("DOWN", "no session");
  }

  /** A web server would outlive a failed worker, so its liveness probe must ask for a restart. */
  private void watch(Worker watched) {
    try {
      try {
        watched.await();
      } catch (WaybillException error) {
        failure = error;
        AvailabilityChangeEvent.publish(context, error, LivenessState.BROKEN);
        exitLast();
      }
    } catch (InterruptedException error) {
      Thread.currentThread().interrupt();
    }
  }

  /**
   * Without a web server, the JVM ends with its worker, and its status 0 would tell a supervisor
   * that all is well. This changes only that status, and ends no JVM that would have gone on.
   */
  private void exitLast() throws InterruptedException {
    for (Optional<Thread> other = otherThread(); other.isPresent(); other = otherThread()) {
      other.get().join();
    }
    if (context.isActive() && failure != null) {
      System.exit(1);
    }
  }

  /** Returns a thread that keeps the JVM alive. DestroyJavaVM only waits for the others. */
  private static Optional<Thread> otherThread() {
    return Thread.getAllStackTraces().keySet().stream()
        .filter(thread -> !thread.isDaemon() && !thread.getName().startsWith("DestroyJavaVM"))
        .filter(thread -> !thread.getName().equals(WATCH))
        .findAny();
  }
}
