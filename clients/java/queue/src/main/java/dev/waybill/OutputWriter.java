package dev.waybill;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;

/**
 * Collects the text of one delivery, and sends it on a thread of its own. Once the server has
 * refused text, only the tail is collected, and sent at the job's end.
 */
final class OutputWriter {
  private static final long PAUSE_MS = 200;
  private static final int CALL_CHARACTERS = 256 << 10;

  /** With this much, the server reaches its limit, and records the gap itself. */
  private static final int START_CHARACTERS = (4 << 20) + 4;

  /** The server still takes this much of the end. */
  private static final int TAIL_CHARACTERS = 64 << 10;

  /** The middle of a text is dropped in steps of this length. */
  private static final int SLACK_CHARACTERS = 1 << 20;

  private final Connection connection;
  private final JsonNode message;
  private final StringBuilder unsent = new StringBuilder();
  private long sentBytes;
  private boolean isClosed;
  private boolean isRefused;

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
    unsent.append(text);
    trim(SLACK_CHARACTERS);
    if (sender == null) {
      sender = Threads.CALLS.submit(this::sendAll);
    }
  }

  /** Ends the text. Returns the sender of its rest, or null if the server has all of it. */
  synchronized Future<?> close() {
    isClosed = true;
    notifyAll();
    return sender;
  }

  /** Waits for that sender through any outage, since the server takes no text after a success. */
  void await(Future<?> last) throws InterruptedException {
    try {
      last.get();
    } catch (ExecutionException error) {
      warn(error);
    } finally {
      last.cancel(true);
    }
  }

  /** Drops what the server would refuse, if that is more than {@code slack} characters. */
  private synchronized void trim(int slack) {
    int start = isRefused ? 0 : START_CHARACTERS;
    int end = unsent.length() - TAIL_CHARACTERS;
    if (end <= start + slack) {
      return;
    }
    if (Character.isLowSurrogate(unsent.charAt(end))) {
      end--;
    }
    if (isRefused) {
      sentBytes += Json.wellFormed(unsent.substring(0, end)).getBytes(UTF_8).length;
    }
    unsent.delete(start, end);
  }

  private Void sendAll() throws InterruptedException {
    for (String text = take(); !text.isEmpty(); text = take()) {
      try {
        send(Json.object().put("from", sentBytes).put("text", text));
      } catch (WaybillException error) {
        warn(error);
        sendTail(text);
        break;
      }
      sentBytes += text.getBytes(UTF_8).length;
      pause();
    }
    return null;
  }

  private void sendTail(String refused) throws InterruptedException {
    try {
      send(collectTail(refused));
    } catch (WaybillException error) {
      Log.LOGGER.debug("the tail of a job's output is not kept whole: {}", error.toString());
    }
  }

  /** Waits for the job's end, and returns the body of the call with its last text. */
  private synchronized JsonNode collectTail(String refused) throws InterruptedException {
    unsent.insert(0, refused);
    isRefused = true;
    while (!isClosed) {
      wait();
    }
    trim(0);
    String text = Json.wellFormed(unsent.toString());
    return Json.object().put("from", sentBytes).put("text", text).put("tail", true);
  }

  private void send(JsonNode body) throws InterruptedException {
    String path = "/leases/" + Connection.escape(message.path("receiptHandle").asText());
    Connection.repeat(
        Connection.FOR_EVER, () -> connection.request("POST", path + "/output", body));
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

  private void warn(Exception cause) {
    String id = message.path("messageId").asText();
    Log.LOGGER.warn("some output of job {} is not kept: {}", id, cause.toString());
  }
}
