package dev.waybill;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.IOException;
import java.net.InetAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicBoolean;

/** A worker's proof of life. While it is open, the server renews the leases of its jobs. */
final class Session {
  private static final String HEARTBEAT = "WAYBILL_HEARTBEAT_TIMEOUT_MS";
  private static final int HOST_CHARACTERS = 80;
  private static final long READY_MS = 3000;
  private static final long RETRY_MS = 500;
  private static final long CLOSE_MS = 3000;

  /** As long as the overlap of two streams, so pings make no shorter pause fatal. */
  private static final long PING_MS = 10_000;

  /** What a session needs of its worker. */
  interface Owner {
    int stuckSlots();

    /** Whether it has a job or an unanswered outcome. */
    boolean isBusy();

    void onEvent(String event, JsonNode data);

    /** A stream is open again after a break. */
    void onReopening();

    void onRefusal(RejectedException error);
  }

  final String name = hostName() + "@" + Call.randomId().substring(16);
  private final int streamMs = Checks.variable(HEARTBEAT, 30_000, 1000, 3_600_000);
  private final boolean hasPings = Checks.variable(HEARTBEAT, null) == null;
  private final List<RemoteQueue> queues;
  private final Connection connection;
  private final int concurrency;
  private final CountDownLatch opened = new CountDownLatch(1);
  private final Set<EventStream> streams = new HashSet<>();
  private final AtomicBoolean isBroken = new AtomicBoolean();
  private volatile boolean isConnected;
  private volatile boolean isClosed;

  Session(List<RemoteQueue> queues, int concurrency) {
    this.queues = queues;
    this.concurrency = concurrency;
    connection = queues.get(0).connection;
  }

  boolean isConnected() {
    return isConnected && !isClosed;
  }

  void awaitOpen() throws InterruptedException {
    opened.await();
  }

  /** Keeps a stream open until the session is closed. */
  void hold(Owner owner) throws InterruptedException {
    // The next stream overlaps the last third of this one.
    long holdMs = streamMs * 2L / 3 - RETRY_MS;
    long readyMs = Math.min(READY_MS, holdMs);
    while (!isClosed) {
      Reader reader = new Reader(owner);
      Threads.CALLS.execute(reader);
      // If a balancer has chosen a lost sidecar, another try must succeed within the overlap.
      reader.needsSuccessor.await(readyMs, TimeUnit.MILLISECONDS);
      if (!reader.isReady) {
        isConnected = false;
      }
      if (!reader.isReady || !reader.awaitUrgency(holdMs)) {
        Thread.sleep(RETRY_MS);
      }
      // A server that stops ends its streams without an error.
      if (reader.hasEnded) {
        isBroken.set(true);
      }
    }
  }

  /** Waits for up to {@code max} jobs, through any outage. */
  JsonNode receive(int max) throws InterruptedException {
    return receive(max, Connection.POLL_MS, Call.randomId());
  }

  JsonNode receive(int max, long waitMs, String attemptId) throws InterruptedException {
    ObjectNode body = body().put("max", max).put("waitMs", waitMs).put("attemptId", attemptId);
    if (isSingle()) {
      body.put("session", name);
    }
    String path = (isSingle() ? queues.get(0).path : "/sessions/" + name) + "/receive";
    return Connection.repeat(
            Connection.FOR_EVER, () -> RemoteQueue.request(queues, "POST", path, body))
        .path("messages");
  }

  /** Returns the same receive as a part of an ack. */
  ObjectNode next(int max, String attemptId) {
    ObjectNode next = body().put("session", name).put("max", max).put("attemptId", attemptId);
    return isSingle() ? next.put("queue", queues.get(0).name) : next;
  }

  /** Releases the unfinished jobs, without using their attempts. */
  void close() throws InterruptedException {
    synchronized (this) {
      isClosed = true;
      streams.forEach(EventStream::reset);
    }
    if (opened.getCount() > 0) {
      return;
    }
    String method = isSingle() ? "DELETE" : "POST";
    String path = streamPath() + "/" + name + (isSingle() ? "" : "/close");
    Future<JsonNode> closing =
        Threads.CALLS.submit(
            () -> Connection.repeat(CLOSE_MS, () -> connection.request(method, path, body())));
    try {
      closing.get(CLOSE_MS, TimeUnit.MILLISECONDS);
    } catch (ExecutionException | TimeoutException error) {
      Log.LOGGER.warn("cannot close the worker's session, which will expire: {}", error.toString());
    }
  }

  /** The calls for a single queue have its name in their paths. */
  private boolean isSingle() {
    return queues.size() == 1;
  }

  private String streamPath() {
    return isSingle() ? "/groups/" + queues.get(0).name + "/sessions" : "/sessions";
  }

  private ObjectNode body() {
    ObjectNode body = Json.object();
    if (!isSingle()) {
      queues.forEach(queue -> body.withArrayProperty("queues").add(queue.name));
    }
    return body;
  }

  /** The operator finds a pod by this name. Linux knows it without a look-up, which may fail. */
  private static String hostName() {
    Path file = Path.of("/proc/sys/kernel/hostname");
    String host;
    try {
      host =
          Files.exists(file)
              ? Files.readAllLines(file).get(0)
              : InetAddress.getLocalHost().getHostName();
    } catch (IOException error) {
      host = Checks.variable("HOSTNAME", "localhost");
    }
    return host.substring(0, Math.min(host.length(), HOST_CHARACTERS)).replaceAll("[^\\w.:-]", "-");
  }

  /** Reads one stream, on a platform thread that no job can block. */
  private final class Reader implements Runnable {
    final CountDownLatch needsSuccessor = new CountDownLatch(1);
    volatile boolean isReady;
    volatile boolean hasEnded;
    private volatile boolean isPinged;
    private final long openedAt = Threads.nowMs();
    private final Owner owner;

    Reader(Owner owner) {
      this.owner = owner;
    }

    /**
     * Waits until the stream has ended or has this age, and returns true if the next one is due
     * sooner. A NAT may drop the connection silently, and the ping with it, so a worker with jobs
     * does not wait for that.
     */
    boolean awaitUrgency(long holdMs) throws InterruptedException {
      for (long ageMs = PING_MS / 2; hasPings && ageMs < holdMs; ageMs += PING_MS / 2) {
        if (awaitSuccessor(ageMs)) {
          return isPinged;
        }
        if (owner.isBusy()) {
          return true;
        }
      }
      return awaitSuccessor(holdMs) && isPinged;
    }

    private boolean awaitSuccessor(long ageMs) throws InterruptedException {
      return needsSuccessor.await(openedAt + ageMs - Threads.nowMs(), TimeUnit.MILLISECONDS);
    }

    @Override
    public void run() {
      ObjectNode body = body().put("session", name).put("forMs", streamMs);
      body.put("concurrency", concurrency).put("stuck", owner.stuckSlots());
      if (hasPings) {
        body.put("pingMs", PING_MS);
      }
      EventStream stream = new EventStream(connection);
      synchronized (Session.this) {
        if (isClosed) {
          return;
        }
        streams.add(stream);
      }
      try {
        stream.read(streamPath(), body, this::onEvent);
      } catch (WaybillException error) {
        isBroken.set(true);
        if (error instanceof RejectedException refusal && !refusal.isQueueMissing()) {
          owner.onRefusal(refusal);
        } else if (!isClosed) {
          Log.warnRarely("retrying: " + error.getMessage());
        }
      } finally {
        synchronized (Session.this) {
          streams.remove(stream);
        }
        hasEnded = true;
        needsSuccessor.countDown();
      }
    }

    private void onEvent(String event, JsonNode data) {
      if (event.equals("ready")) {
        isReady = true;
        isConnected = true;
        opened.countDown();
        if (isBroken.getAndSet(false)) {
          owner.onReopening();
        }
      } else if (event.equals("ping")) {
        isPinged = true;
        needsSuccessor.countDown();
      } else {
        owner.onEvent(event, data);
      }
    }
  }
}
