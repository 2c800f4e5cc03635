package dev.waybill;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Iterator;
import java.util.LinkedList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;

/** Combines the calls that are made while a request is in flight, and repeats those that fail. */
final class Batcher {
  static final int ENTRIES_MAX = 1000;
  private static final int CHARACTERS_MAX = 1 << 20;

  /** What a batch is for. */
  interface Operation {
    /** Makes one request, and returns its {@code results}. */
    JsonNode submit(List<ObjectNode> items) throws InterruptedException;

    /** Returns the error that counts. An {@link UnavailableException} repeats the item. */
    default RuntimeException onError(ObjectNode item, RuntimeException error) {
      return error;
    }
  }

  private static final class Entry {
    final CompletableFuture<JsonNode> answer = new CompletableFuture<>();
    final long addedAt = Threads.nowMs();
    final ObjectNode item;
    final long timeoutMs;

    /** Items with the same key never overtake each other, also when they are repeated. */
    final String orderKey;

    long dueAt = addedAt;
    int failures;
    int size;

    Entry(ObjectNode item, long timeoutMs) {
      this.item = item;
      this.timeoutMs = timeoutMs;
      orderKey = item.path("messageGroup").textValue();
      item.forEach(field -> size += field.asText().length());
    }
  }

  private final Operation operation;
  private final long patienceMs;
  private final LinkedList<Entry> entries = new LinkedList<>();

  /** The turn of the thread that makes the next request, or null if there is none. */
  private Object turn;

  /** The next request waits for a slow one for up to {@code patienceMs}. */
  Batcher(long patienceMs, Operation operation) {
    this.patienceMs = patienceMs;
    this.operation = operation;
  }

  synchronized CompletableFuture<JsonNode> add(ObjectNode item, long timeoutMs) {
    Entry entry = new Entry(item, timeoutMs);
    entries.add(entry);
    wake();
    return entry.answer;
  }

  private synchronized void wake() {
    if (turn == null && !entries.isEmpty()) {
      Object next = new Object();
      try {
        Threads.CALLS.execute(() -> flush(next));
        turn = next;
      } catch (OutOfMemoryError error) {
        // The process is at its limit of threads. Callers hear of it outside this lock.
        String problem = "no thread for a request (" + error + "); raise the process's limits";
        Threads.after(0, () -> fail(List.of(), new UnavailableException(problem, false, error)));
      }
    }
  }

  private synchronized void endTurn(Object ended) {
    if (turn == ended) {
      turn = null;
    }
    wake();
  }

  private void flush(Object own) {
    for (List<Entry> batch = take(own); !batch.isEmpty(); batch = take(own)) {
      Future<?> patience = Threads.after(patienceMs, () -> endTurn(own));
      try {
        settle(batch, operation.submit(batch.stream().map(entry -> entry.item).toList()));
      } catch (RuntimeException error) {
        fail(batch, error);
      } catch (InterruptedException | Error error) {
        fail(batch, new UnavailableException("a request has failed: " + error, false, error));
      }
      patience.cancel(false);
    }
  }

  /** Returns the next batch. An empty one ends the turn. */
  private synchronized List<Entry> take(Object own) {
    List<Entry> batch = new ArrayList<>();
    if (turn != own) {
      wake();
      return batch;
    }
    long now = Threads.nowMs();
    Set<String> blockedKeys = new HashSet<>();
    long size = 0;
    for (Iterator<Entry> rest = entries.iterator(); rest.hasNext(); ) {
      Entry entry = rest.next();
      if (entry.dueAt > now || (entry.orderKey != null && blockedKeys.contains(entry.orderKey))) {
        blockedKeys.add(entry.orderKey);
        continue;
      }
      size += entry.size;
      if (batch.size() == ENTRIES_MAX || (!batch.isEmpty() && size > CHARACTERS_MAX)) {
        break;
      }
      batch.add(entry);
      rest.remove();
    }
    if (batch.isEmpty()) {
      turn = null;
    }
    return batch;
  }

  private void settle(List<Entry> batch, JsonNode results) {
    if (results.size() != batch.size()) {
      throw new UnavailableException("a response lacks results; check the endpoint", false, null);
    }
    List<Entry> repeats = new ArrayList<>();
    Map<String, WaybillException> outages = new HashMap<>();
    for (int index = 0; index < batch.size(); index++) {
      Entry entry = batch.get(index);
      JsonNode result = results.get(index);
      result.path("warnings").forEach(warning -> Log.warnRarely(warning.asText()));
      if (!result.has("error")) {
        entry.answer.complete(result);
        continue;
      }
      // After a failure, the server rejects the later jobs of its order key. They share its retry.
      WaybillException error = Connection.errorOf(result.get("error"));
      if (entry.orderKey != null && error instanceof UnavailableException) {
        outages.put(entry.orderKey, error);
      }
      RuntimeException cause = outages.getOrDefault(entry.orderKey, error);
      repeatOrEnd(entry, operation.onError(entry.item, cause), repeats);
    }
    putBack(repeats);
  }

  private void fail(List<Entry> batch, RuntimeException error) {
    if (error instanceof RejectedException refusal && refusal.status == 413 && batch.size() > 1) {
      // A proxy may allow smaller requests than the server does, so each entry goes alone.
      batch.forEach(entry -> entry.size = CHARACTERS_MAX + 1);
      putBack(batch);
      return;
    }
    // An outage counts for the waiting calls too, or each batch would need its own timeout. They
    // are taken first, because a caller who hears of the failure may at once make a new call.
    List<Entry> waiting = error instanceof UnavailableException ? takeAll() : List.of();
    List<Entry> repeats = new ArrayList<>();
    batch.forEach(entry -> repeatOrEnd(entry, operation.onError(entry.item, error), repeats));
    waiting.forEach(entry -> repeatOrEnd(entry, error, repeats));
    putBack(repeats);
  }

  private static void repeatOrEnd(Entry entry, RuntimeException error, List<Entry> repeats) {
    long now = Threads.nowMs();
    if (error instanceof UnavailableException && now - entry.addedAt < entry.timeoutMs) {
      Log.retry(error, entry.failures);
      entry.dueAt = now + Connection.backoffMs(entry.failures++);
      repeats.add(entry);
    } else {
      entry.answer.completeExceptionally(error);
    }
  }

  private synchronized List<Entry> takeAll() {
    List<Entry> all = new ArrayList<>(entries);
    entries.clear();
    return all;
  }

  private synchronized void putBack(List<Entry> repeats) {
    entries.addAll(0, repeats);
    long now = Threads.nowMs();
    repeats.stream()
        .map(entry -> entry.dueAt - now)
        .distinct()
        .forEach(delayMs -> Threads.after(delayMs, this::wake));
  }
}
