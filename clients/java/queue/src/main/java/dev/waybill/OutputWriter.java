package dev.waybill;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** Collects the text of one delivery, and sends it on a thread of its own. */
final class OutputWriter {
  private static final long PAUSE_MS = 200;
  private static final int CALL_CHARACTERS = 256 << 10;
  private static final long LAST_WORDS_MS = 5000;

  /** With this much, the server reaches its limit, and records the gap itself. */
  private static final int UNSENT_CHARACTERS = (4 << 20) + 1;

  private final Connection connection;
  private final JsonNode message;
  private final StringBuilder unsent = new StringBuilder();
  private long sentBytes;
  private boolean isClosed;

  /** Null while nothing is to be sent. */
  private Future<?> sender;

  OutputWriter(Connection connection, JsonNode message) {
    this.connection = connection;
    this.message = message;
  }

  synchronized void write(String text) {
    if (isClosed) {
      return;
    }
    unsent.append(text, 0, Math.min(text.length(), UNSENT_CHARACTERS - unsent.length()));
    isClosed = unsent.length() == UNSENT_CHARACTERS;
    if (sender == null) {
      sender = Threads.CALLS.submit(this::sendAll);
    }
  }

  /** Waits briefly for the last text, since the server takes none after the job's end. */
  void finish() throws InterruptedException {
    Future<?> last = close();
    if (last == null) {
      return;
    }
    try {
      last.get(LAST_WORDS_MS, TimeUnit.MILLISECONDS);
    } catch (ExecutionException | TimeoutException error) {
      giveUp(error);
    } finally {
      last.cancel(true);
    }
  }

  private synchronized Future<?> close() {
    isClosed = true;
    notifyAll();
    return sender;
  }

  private Void sendAll() throws InterruptedException {
    String path = "/leases/" + Connection.escape(message.path("receiptHandle").asText());
    try {
      for (String text = take(); !text.isEmpty(); text = take()) {
        JsonNode body = Json.object().put("from", sentBytes).put("text", text);
        Connection.repeat(
            Connection.FOR_EVER, () -> connection.request("POST", path + "/output", body));
        sentBytes += text.getBytes(UTF_8).length;
        pause();
      }
    } catch (WaybillException error) {
      giveUp(error);
    }
    return null;
  }

  private synchronized String take() {
    int end = Math.min(unsent.length(), CALL_CHARACTERS);
    if (end < unsent.length() && Character.isLowSurrogate(unsent.charAt(end))) {
      end++;
    }
    String text = Json.wellFormed(unsent.substring(0, end));
    unsent.delete(0, end);
    if (text.isEmpty()) {
      sender = null;
    }
    return text;
  }

  private synchronized void pause() throws InterruptedException {
    if (!isClosed && unsent.length() < CALL_CHARACTERS) {
      wait(PAUSE_MS);
    }
  }

  private synchronized void giveUp(Exception cause) {
    isClosed = true;
    unsent.setLength(0);
    String id = message.path("messageId").asText();
    Log.LOGGER.warn("some output of job {} is not kept: {}", id, cause.toString());
  }
}
