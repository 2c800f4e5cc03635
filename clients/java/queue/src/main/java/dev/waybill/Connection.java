package dev.waybill;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.net.ConnectException;
import java.net.URI;
import java.net.URLEncoder;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLException;

/** Makes HTTP calls to one server. */
final class Connection {
  /** The longest wait that a request asks of the server. Proxies commonly allow 30 s or more. */
  static final long POLL_MS = 20_000;

  static final long FOR_EVER = Long.MAX_VALUE;
  static final int CONNECT_MS = 5000;
  private static final long RESPONSE_MS = 15_000;
  private static final long BODY_MS = 60_000;

  /** One try of a call. */
  interface Try<T> {
    T run() throws InterruptedException;
  }

  /** It ends with {@code /v1}. */
  final URI base;

  /** Null for plain HTTP. */
  final SSLContext tls;

  /** Empty for none. */
  final String namespace;

  final long timeoutMs;
  private final String authorization;
  private final HttpClient http;
  private volatile boolean hasSucceeded;

  Connection(URI base, SSLContext tls, String authorization, String namespace, long timeoutMs) {
    this.base = base;
    this.tls = tls;
    this.authorization = authorization;
    this.namespace = namespace;
    this.timeoutMs = timeoutMs;
    HttpClient.Builder builder =
        HttpClient.newBuilder()
            .version(HttpClient.Version.HTTP_1_1)
            .proxy(HttpClient.Builder.NO_PROXY)
            .connectTimeout(Duration.ofMillis(CONNECT_MS));
    http = tls == null ? builder.build() : builder.sslContext(tls).build();
    Threads.startTimer();
  }

  Map<String, String> headers() {
    Map<String, String> headers = new HashMap<>();
    if (authorization != null) {
      headers.put("authorization", authorization);
    }
    if (!namespace.isEmpty()) {
      headers.put("x-mq-namespace", namespace);
    }
    return headers;
  }

  /** Makes one request. Its field {@code waitMs} lengthens the wait for the response. */
  JsonNode request(String method, String path, JsonNode body) throws InterruptedException {
    HttpRequest.Builder request = HttpRequest.newBuilder(URI.create(base + path));
    headers().forEach(request::header);
    request.timeout(Duration.ofMillis(RESPONSE_MS + body.path("waitMs").asLong()));
    if (!method.equals("GET")) {
      request.method(method, HttpRequest.BodyPublishers.ofByteArray(Json.bytes(body)));
    }
    try {
      HttpResponse<byte[]> response = http.send(request.build(), head -> boundedBody());
      if (response.statusCode() != 200) {
        throw errorOf(response.statusCode(), response.body());
      }
      JsonNode answer = Json.MAPPER.readTree(response.body());
      if (!answer.isObject()) {
        throw new IOException("the response is no JSON object");
      }
      hasSucceeded = true;
      return answer;
    } catch (IOException error) {
      throw unreachable(error);
    }
  }

  /** The timeout of a request ends with the head of its response. */
  private static HttpResponse.BodySubscriber<byte[]> boundedBody() {
    HttpResponse.BodySubscriber<byte[]> body = HttpResponse.BodySubscribers.ofByteArray();
    body.getBody().toCompletableFuture().orTimeout(BODY_MS, TimeUnit.MILLISECONDS);
    return body;
  }

  /** Repeats a call for the client's timeout, whatever interrupts the caller. */
  <T> T call(Try<T> call) {
    return Threads.finish(() -> repeat(timeoutMs, call));
  }

  /** Repeats a call while the server is unavailable. */
  static <T> T repeat(long limitMs, Try<T> call) throws InterruptedException {
    long since = Threads.nowMs();
    for (int failures = 0; ; failures++) {
      try {
        return call.run();
      } catch (UnavailableException error) {
        if (Threads.nowMs() - since >= limitMs) {
          throw error;
        }
        Log.retry(error, failures);
        Thread.sleep(backoffMs(failures));
      }
    }
  }

  static long backoffMs(int earlierFailures) {
    return Math.min(50L << Math.min(earlierFailures, 5), 1000);
  }

  static String escape(String segment) {
    return URLEncoder.encode(segment, UTF_8).replace("+", "%20");
  }

  UnavailableException unreachable(IOException cause) {
    String advice =
        cause instanceof SSLException
            ? "use a host that the certificate names, and give its authority as WAYBILL_TLS_CA"
            : "check WAYBILL_ENDPOINT, or start a server with `waybill standalone`";
    String message = "no response from " + base.getAuthority() + " (" + cause + "); " + advice;
    return new UnavailableException(message, cause instanceof ConnectException, cause);
  }

  WaybillException errorOf(int status, byte[] body) {
    JsonNode error = Json.tree(new String(body, UTF_8)).path("error");
    if (error.path("retryable").isBoolean() && status != 500) {
      return errorOf(error);
    }
    String foreign = "status " + status + " is not from Waybill's port; check the endpoint";
    String message = error.path("message").asText(foreign);
    // Once the endpoint has proved right, a proxy's 404 or 403 means that it has lost its route.
    if (status == 408 || status == 429 || status >= 500 || (hasSucceeded && status != 413)) {
      return new UnavailableException(message, false, null);
    }
    String code = status == 413 ? "PAYLOAD_TOO_LARGE" : "UNEXPECTED_RESPONSE";
    return new RejectedException(code, message, status, "");
  }

  /** Reads the error of a response, or of an entry in a batch. */
  static WaybillException errorOf(JsonNode error) {
    String code = error.path("code").asText();
    String message = error.path("message").asText();
    String reason = error.path("reason").asText();
    if (error.path("retryable").asBoolean()) {
      boolean wasRefused = code.equals("TOO_MANY_REQUESTS") || reason.equals("QUEUE_FULL");
      return new UnavailableException(message, wasRefused, null);
    }
    // An older server rejects the fields that it lacks, and only newer ones state a status.
    if (!error.has("status")) {
      return serverTooOld();
    }
    return new RejectedException(code, message, error.get("status").asInt(), reason);
  }

  static RejectedException serverTooOld() {
    return new RejectedException(
        "SERVER_TOO_OLD",
        "the server is older than this library; upgrade its brokers and sidecars first");
  }
}
