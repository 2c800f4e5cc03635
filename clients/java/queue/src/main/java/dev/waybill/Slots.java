package dev.waybill;

import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;

/** Counts a worker's jobs, so that it asks only for as many as it can begin. */
final class Slots {
  /** The most jobs in one response. */
  static final int RECEIVE_JOBS = 32;

  private static final int NEXT_JOBS = 256;
  private static final int EARLY_STOPS_MAX = 1024;

  /** How far a job is on its way from a stop to being given up. */
  enum Condition {
    RUNNING,
    STOPPED,
    /** It has ignored its stop, or called exit. Its lease is gone, so no drain waits for it. */
    HUNG,
    /** It has also outlasted its stop timeout, and may never return. */
    STUCK
  }

  /** Completes when a drain has nothing left to wait for. */
  final CompletableFuture<Void> drained = new CompletableFuture<>();

  private final CountDownLatch draining = new CountDownLatch(1);
  private final int concurrency;
  private final Map<Job, Condition> jobs = new HashMap<>();

  /** By delivery. A stop travels on the stream, and may overtake its job. */
  private final Map<String, Stopped.Reason> earlyStops = new LinkedHashMap<>();

  /** The receipt handles of the acks that keep a slot for the next job. */
  private final Set<String> kept = new HashSet<>();

  private int reserved;
  private int unsettled;

  Slots(int concurrency) {
    this.concurrency = concurrency;
  }

  /** Waits for free slots, and reserves them for a receive. Returns 0 in a drain. */
  synchronized int reserve() throws InterruptedException {
    while (!isDraining() && free() <= 0) {
      wait();
    }
    int count = isDraining() ? 0 : Math.min(free(), RECEIVE_JOBS);
    reserved += count;
    onChange();
    return count;
  }

  /** Passes the slot of a job on to its ack, which counts as unsettled already. */
  synchronized void keep(Job job) {
    // A worker whose outcomes are not stored must not take job after job.
    if (unsettled <= 2L * concurrency && jobs.remove(job) != null) {
      kept.add(job.message.path("receiptHandle").asText());
    }
  }

  /** Reserves the slots of these acks and the free ones. Returns 0 in a drain. */
  synchronized int reserveNext(List<String> handles) {
    int free = Math.max(free(), 0);
    int before = kept.size();
    handles.forEach(kept::remove);
    // A repeated ack has given its slot up, so a broker that is down holds it only once.
    int own = before - kept.size();
    int count = own == 0 || isDraining() ? 0 : Math.min(own + free, NEXT_JOBS);
    reserved += count;
    onChange();
    return count;
  }

  /** Gives the reserved slots to the jobs that have arrived. Returns false in a drain. */
  synchronized boolean fill(int count, List<Job> arrived) {
    reserved -= count;
    if (!isDraining()) {
      for (Job job : arrived) {
        jobs.put(job, Condition.RUNNING);
        Stopped.Reason reason = earlyStops.remove(deliveryOf(job));
        if (reason != null) {
          job.stop(reason);
        }
      }
    }
    onChange();
    return !isDraining();
  }

  synchronized void release(Job job) {
    jobs.remove(job);
    onChange();
  }

  /** Counts the outcomes that are on their way to the server. */
  synchronized void addUnsettled(int change) {
    unsettled += change;
    onChange();
  }

  /** Returns the job of a stop, or null after it has noted the stop for later. */
  synchronized Job find(String delivery, Stopped.Reason reason) {
    for (Job job : jobs.keySet()) {
      if (deliveryOf(job).equals(delivery)) {
        return job;
      }
    }
    if (earlyStops.size() >= EARLY_STOPS_MAX) {
      earlyStops.remove(earlyStops.keySet().iterator().next());
    }
    earlyStops.put(delivery, reason);
    return null;
  }

  /** Moves a job on to a later condition. Returns false if it has ended, or is that far already. */
  synchronized boolean advance(Job job, Condition next) {
    if (jobs.getOrDefault(job, next).compareTo(next) >= 0) {
      return false;
    }
    jobs.put(job, next);
    onChange();
    return true;
  }

  /** Returns the jobs that have this condition or a later one. */
  synchronized List<Job> atLeast(Condition least) {
    return jobs.keySet().stream().filter(job -> jobs.get(job).compareTo(least) >= 0).toList();
  }

  synchronized boolean isBusy() {
    return !jobs.isEmpty() || unsettled > 0;
  }

  /** Returns false if the drain has begun earlier. */
  synchronized boolean drain() {
    boolean isNew = !isDraining();
    draining.countDown();
    onChange();
    return isNew;
  }

  void awaitDrain() throws InterruptedException {
    draining.await();
  }

  boolean isDraining() {
    return draining.getCount() == 0;
  }

  /** Each slot may ask for its next job while one outcome is in flight. */
  private int free() {
    int taken = jobs.size() + kept.size() + reserved;
    return concurrency - taken - Math.max(0, unsettled - concurrency);
  }

  private void onChange() {
    if (isDraining() && unsettled == 0 && atLeast(Condition.HUNG).size() == jobs.size()) {
      drained.complete(null);
    } else if (free() > 0) {
      notify();
    }
  }

  private static String deliveryOf(Job job) {
    return job.message.path("delivery").asText();
  }
}
