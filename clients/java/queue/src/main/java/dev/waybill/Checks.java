package dev.waybill;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.time.Instant;
import java.util.Objects;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;

/** Checks of a caller's arguments. */
final class Checks {
  private static final Pattern NAME = Pattern.compile("(?!waybill\\.)[\\w.:-]{1,64}");
  private static final Pattern UNPRINTABLE = Pattern.compile("[\\p{Cc}\\p{Cs}]");
  private static final int ID_BYTES_MAX = 256;

  private Checks() {}

  /** Checks the name of a function, a schedule in code or a join. */
  static String name(String name) {
    if (!NAME.matcher(name).matches()) {
      String advice = "use 1 to 64 letters, digits or any of _-.: and no prefix \"waybill.\"";
      throw new IllegalArgumentException("invalid name \"" + name + "\"; " + advice);
    }
    return name;
  }

  static String id(String id) {
    if (id.isBlank() || id.getBytes(UTF_8).length > ID_BYTES_MAX) {
      throw new IllegalArgumentException("a job's id must have 1 to " + ID_BYTES_MAX + " bytes");
    }
    return text("a job's id", id);
  }

  static String text(String what, String text) {
    if (UNPRINTABLE.matcher(Objects.requireNonNull(text, what)).find()) {
      throw new IllegalArgumentException(what + " must be text without control characters");
    }
    return text;
  }

  static long milliseconds(String what, Duration duration) {
    if (Objects.requireNonNull(duration, what).isNegative()) {
      throw new IllegalArgumentException(what + " must not be negative, but is " + duration);
    }
    // Unlike toMillis, this takes the duration of ChronoUnit.FOREVER.
    return TimeUnit.MILLISECONDS.convert(duration);
  }

  /** A delay until some time is negative once that time has passed, which is no mistake. */
  static long remainingMs(Duration delay) {
    return Math.max(TimeUnit.MILLISECONDS.convert(Objects.requireNonNull(delay, "delay")), 0);
  }

  /** Unlike {@link Instant#toEpochMilli}, this takes {@link Instant#MAX}. */
  static long epochMs(Instant time) {
    return TimeUnit.MILLISECONDS.convert(Duration.ofSeconds(time.getEpochSecond(), time.getNano()));
  }

  /** Returns an environment variable, or the default if it is unset or empty. */
  static String variable(String name, String usual) {
    String value = System.getenv(name);
    return value == null || value.isEmpty() ? usual : value;
  }

  static int variable(String name, int usual, int min, int max) {
    String text = variable(name, String.valueOf(usual));
    int value = text.matches("\\d{1,9}") ? Integer.parseInt(text) : -1;
    if (value < min || value > max) {
      throw new IllegalArgumentException(
          name + " must be from " + min + " to " + max + ", not " + text);
    }
    return value;
  }
}
