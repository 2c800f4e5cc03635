package dev.waybill;

import java.util.HashMap;
import java.util.Map;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The library's one logger. */
final class Log {
  static final Logger LOGGER = LoggerFactory.getLogger("dev.waybill");

  private static final long INTERVAL_MS = 30_000;
  private static final int LINES_MAX = 100;
  private static final Map<String, Long> WARNED_AT = new HashMap<>();

  private Log() {}

  /** Logs a line that many calls may cause. */
  static synchronized void warnRarely(String line) {
    long now = Threads.nowMs();
    if (now - WARNED_AT.getOrDefault(line, now - INTERVAL_MS) < INTERVAL_MS) {
      return;
    }
    if (WARNED_AT.size() >= LINES_MAX) {
      WARNED_AT.clear();
    }
    WARNED_AT.put(line, now);
    LOGGER.warn(line);
  }

  /** A single failure is no outage: a proxy may just have closed an idle connection. */
  static void retry(Exception error, int earlierFailures) {
    if (earlierFailures > 0) {
      warnRarely("retrying: " + error.getMessage());
    }
  }
}
