package dev.waybill;

import java.time.Duration;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;

/** The joins of one attempt, and the rule that its handler cannot swallow a wait. */
final class Waits {
  /** Work that may run the handler's own code, with its checked exceptions. */
  @FunctionalInterface
  interface Work<T, E extends Exception> {
    T get() throws E;
  }

  private static final int AWAITED_MAX = 256;

  /** By the join's name: a value that differs if its calls do. */
  private final Map<String, Object> shapes = new HashMap<>();

  private final Set<String> unfinished = new LinkedHashSet<>();

  /** The joins that talk to the server, and the functions that are making the calls of one. */
  private int inFlight;

  private int makers;

  /** The joins in flight that have a list, and so surround no other join. */
  private int lists;

  /** The handler has got a wait. It may take that for an answer, since a catch takes it too. */
  private volatile boolean isMet;

  boolean isMet() {
    return isMet;
  }

  void throwIfMet() {
    if (isMet) {
      throw new Snooze(Duration.ZERO);
    }
  }

  /** Returns the joins that have unfinished children, as far as one snooze can name them. */
  synchronized List<String> unfinished() {
    return unfinished.stream().limit(AWAITED_MAX).toList();
  }

  synchronized void checkName(String name, Object shape) {
    if (!shapes.computeIfAbsent(name, _ -> shape).equals(shape)) {
      throw new Fail("two joins with different calls are named " + name + "; rename one");
    }
  }

  /** Makes the requests of a join, and returns its children. Without any, it throws the wait. */
  <T, E extends Exception> T await(String name, boolean hasList, Work<Optional<T>, E> requests)
      throws E {
    boolean isPatient;
    synchronized (this) {
      throwIfMet();
      // A join inside a function that makes calls would wait for the join around it.
      isPatient = makers == 0;
      inFlight++;
      lists += hasList ? 1 : 0;
    }
    Optional<T> children;
    try {
      children = requests.get();
    } finally {
      land(hasList);
    }
    return children.orElseThrow(() -> meet(name, isPatient));
  }

  /** Runs the function that makes the calls of a join. */
  <T, E extends Exception> T make(Work<T, E> maker) throws E {
    countMakers(1);
    try {
      T calls = maker.get();
      throwIfMet();
      return calls;
    } finally {
      countMakers(-1);
    }
  }

  private synchronized void countMakers(int change) {
    makers += change;
  }

  private synchronized void land(boolean hasList) {
    inFlight--;
    lists -= hasList ? 1 : 0;
    notifyAll();
  }

  private synchronized Snooze meet(String name, boolean isPatient) {
    unfinished.add(name);
    try {
      // The wait may cancel the handler's other threads, and lets no further join begin or commit.
      while (lists > 0 || (isPatient && inFlight > 0)) {
        wait();
      }
    } catch (InterruptedException stop) {
      Thread.currentThread().interrupt();
    }
    isMet = true;
    return new Snooze(Duration.ZERO);
  }
}
