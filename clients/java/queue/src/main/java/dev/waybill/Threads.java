package dev.waybill;

import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Executor;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;

/** The threads that all clients share. None keeps the process alive. */
final class Threads {
  static final ExecutorService CALLS = Executors.newCachedThreadPool(named("waybill-call"));

  /** Runs the callbacks of a caller's futures, which may block. */
  private static final ExecutorService CALLBACKS = new ForkJoinPool();

  private static final ScheduledThreadPoolExecutor TIMER =
      new ScheduledThreadPoolExecutor(1, named("waybill-timer"));

  static {
    TIMER.setRemoveOnCancelPolicy(true);
  }

  private Threads() {}

  static ThreadFactory named(String prefix) {
    AtomicInteger count = new AtomicInteger();
    return task -> {
      Thread thread = new Thread(task, prefix + "-" + count.incrementAndGet());
      thread.setDaemon(true);
      return thread;
    };
  }

  /** Gives callbacks the caller's class loader, since the pool's may not see the application. */
  static Executor callbacks() {
    ClassLoader callers = Thread.currentThread().getContextClassLoader();
    return task -> CALLBACKS.execute(() -> runWith(callers, task));
  }

  private static void runWith(ClassLoader loader, Runnable task) {
    Thread thread = Thread.currentThread();
    ClassLoader earlier = thread.getContextClassLoader();
    thread.setContextClassLoader(loader);
    try {
      task.run();
    } finally {
      thread.setContextClassLoader(earlier);
    }
  }

  /** The timer repeats the calls that have got no thread, so it needs its own before that. */
  static void startTimer() {
    TIMER.prestartCoreThread();
  }

  /** The task must not block. */
  static Future<?> after(long delayMs, Runnable task) {
    return TIMER.schedule(task, delayMs, TimeUnit.MILLISECONDS);
  }

  static long nowMs() {
    return System.nanoTime() / 1_000_000;
  }

  /** Finishes a task in spite of interrupts, so that a stopped job can still clean up. */
  static <T> T finish(Callable<T> task) {
    CompletableFuture<T> result = new CompletableFuture<>();
    CALLS.execute(
        () -> {
          try {
            result.complete(task.call());
          } catch (Throwable error) {
            result.completeExceptionally(error);
          }
        });
    return join(result);
  }

  static <T> T join(CompletableFuture<T> future) {
    try {
      return future.join();
    } catch (CompletionException error) {
      throw causeOf(error);
    }
  }

  static RuntimeException causeOf(Exception wrapper) {
    if (wrapper.getCause() instanceof WaybillException cause) {
      return cause.inThisThread();
    }
    if (wrapper.getCause() instanceof RuntimeException cause) {
      return cause;
    }
    return new WaybillException(wrapper.getMessage(), wrapper.getCause());
  }
}
