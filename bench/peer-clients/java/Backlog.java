import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;

/** Counts the jobs of a backlog. The first ones warm the JVM up, and are not measured. */
final class Backlog {
  static final String BODY = "x".repeat(1024);
  static final int CONCURRENCY = 100;
  static final int BATCH = 500;

  final int total;
  private final int warmUp;
  private final AtomicInteger begun = new AtomicInteger();
  private final CountDownLatch allBegun = new CountDownLatch(1);
  private volatile long warmAt;

  Backlog(String warmUp, String measured) {
    this.warmUp = Integer.parseInt(warmUp);
    total = this.warmUp + Integer.parseInt(measured);
  }

  void count() {
    int number = begun.incrementAndGet();
    if (number == warmUp) {
      warmAt = System.nanoTime();
    }
    if (number == total) {
      allBegun.countDown();
    }
  }

  void awaitLastJob() throws InterruptedException {
    allBegun.await();
  }

  /** Prints the jobs per second. Call it once every success is committed. */
  void printRate() {
    System.out.println((total - warmUp) * 1e9 / (System.nanoTime() - warmAt));
  }
}
