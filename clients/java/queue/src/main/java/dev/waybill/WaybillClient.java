package dev.waybill;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.InputStream;
import java.net.URI;
import java.net.URISyntaxException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.Base64;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ConcurrentHashMap;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/** The connections to one server. Share it between threads. It needs no closing. */
public final class WaybillClient {
  private final Connection connection;
  private final String outboxSchema;
  private final Map<String, JobQueue> queues = new ConcurrentHashMap<>();

  private WaybillClient(Connection connection, String outboxSchema) {
    this.connection = connection;
    this.outboxSchema = outboxSchema;
  }

  /** Returns a client with the settings of the environment. It connects at its first call. */
  public static WaybillClient create() {
    return builder().build();
  }

  /** Returns a builder whose defaults are the environment's variables. */
  public static Builder builder() {
    return new Builder();
  }

  /** Returns the queue of this name, the same at each call. Its first use creates it. */
  public JobQueue queue(String name) {
    if (!name.matches("[\\w-]{1,119}")) {
      throw new IllegalArgumentException(
          "invalid queue \"" + name + "\"; use 1 to 119 letters, digits, _ or -");
    }
    return queues.computeIfAbsent(
        name, _ -> new JobQueue(new RemoteQueue(connection, name), outboxSchema));
  }

  /** Also states the settings that the queue gets if it is new. */
  public JobQueue queue(String name, QueueSettings settings) {
    JobQueue queue = queue(name);
    queue.remote.state(settings.fields);
    return queue;
  }

  /** The settings of a client. */
  public static final class Builder {
    private static final int PORT_MAX = 65_535;

    private String endpoint = Checks.variable("WAYBILL_ENDPOINT", "127.0.0.1:8081");
    private String accessKey = Checks.variable("WAYBILL_ACCESS_KEY", "");
    private String secretKey = Checks.variable("WAYBILL_SECRET_KEY", "");
    private String tlsCa = Checks.variable("WAYBILL_TLS_CA", "");
    private String namespace = Checks.variable("WAYBILL_NAMESPACE", podNamespace());
    private String outboxSchema = Checks.variable("WAYBILL_OUTBOX_SCHEMA", "waybill");
    private boolean needsTls = Checks.variable("WAYBILL_TLS", "").equals("true");
    private long timeoutMs = 30_000;

    private Builder() {}

    /** A pod of {@code staging%videos} must not reach production's queues. */
    private static String podNamespace() {
      String queue = Checks.variable("WAYBILL_QUEUE", "");
      return queue.substring(0, Math.max(queue.indexOf('%'), 0));
    }

    /** Sets {@code HOST:PORT}, or a URL with {@code http} or {@code https}. */
    public Builder endpoint(String endpoint) {
      this.endpoint = Objects.requireNonNull(endpoint, "endpoint");
      return this;
    }

    /** Sets the user. */
    public Builder credentials(String accessKey, String secretKey) {
      this.accessKey = Objects.requireNonNull(accessKey, "accessKey");
      this.secretKey = Objects.requireNonNull(secretKey, "secretKey");
      return this;
    }

    /** Turns TLS on, and trusts only the authorities in this PEM file. */
    public Builder tlsCa(Path file) {
      tlsCa = file.toString();
      return this;
    }

    /** Sets the namespace of all queues. */
    public Builder namespace(String namespace) {
      this.namespace = Checks.text("the namespace", namespace);
      return this;
    }

    /** Sets the schema of the SQL function {@code send}. */
    public Builder outboxSchema(String schema) {
      outboxSchema = Objects.requireNonNull(schema, "schema");
      return this;
    }

    /** Sets the time for which a call is repeated after a temporary failure, by default 30 s. */
    public Builder timeout(Duration timeout) {
      timeoutMs = Checks.milliseconds("timeout", timeout);
      return this;
    }

    /** Returns the client, or throws {@link IllegalArgumentException} for an invalid setting. */
    public WaybillClient build() {
      if (accessKey.isEmpty() != secretKey.isEmpty()) {
        throw new IllegalArgumentException("give both an access key and a secret key, or neither");
      }
      if (!outboxSchema.matches("[a-z0-9_]{1,63}")) {
        throw new IllegalArgumentException(
            "the outbox's schema must be 1 to 63 lower-case letters, digits or _");
      }
      byte[] user = (accessKey + ":" + secretKey).getBytes(UTF_8);
      String authorization =
          accessKey.isEmpty() ? null : "Basic " + Base64.getEncoder().encodeToString(user);
      URI base = base();
      SSLContext tls = base.getScheme().equals("https") ? trust() : null;
      return new WaybillClient(
          new Connection(base, tls, authorization, namespace, timeoutMs), outboxSchema);
    }

    /** A test's server has no users and no certificate, whatever the environment says. */
    Builder withoutSecurity() {
      needsTls = false;
      tlsCa = "";
      return credentials("", "");
    }

    private URI base() {
      String scheme = needsTls || !tlsCa.isEmpty() ? "https" : "http";
      String text = endpoint.contains("://") ? endpoint : scheme + "://" + endpoint;
      // The message leaves out the endpoint, which may have a password.
      String problem = "the endpoint must be HOST:PORT, or an " + scheme + " URL without a user";
      URI url;
      try {
        url = new URI(text).parseServerAuthority();
      } catch (URISyntaxException error) {
        // Other programs take a host with an underscore, as in a service of Docker Compose.
        String advice = text.contains("_") ? "; Java also allows no _ in a host's name" : "";
        throw new IllegalArgumentException(problem + advice);
      }
      boolean hasScheme = scheme.equals(url.getScheme()) || "https".equals(url.getScheme());
      boolean hasAddress = url.getHost() != null && url.getPort() <= PORT_MAX;
      boolean hasExtras =
          url.getUserInfo() != null || url.getQuery() != null || url.getFragment() != null;
      if (!hasScheme || !hasAddress || hasExtras) {
        throw new IllegalArgumentException(problem);
      }
      return URI.create(text.replaceFirst("/$", "") + "/v1");
    }

    private SSLContext trust() {
      try {
        if (tlsCa.isEmpty()) {
          return SSLContext.getDefault();
        }
        KeyStore store = KeyStore.getInstance(KeyStore.getDefaultType());
        store.load(null, null);
        try (InputStream file = Files.newInputStream(Path.of(tlsCa))) {
          for (Certificate authority :
              CertificateFactory.getInstance("X.509").generateCertificates(file)) {
            store.setCertificateEntry("authority-" + store.size(), authority);
          }
        }
        if (store.size() == 0) {
          throw new IOException("the file has no certificate");
        }
        TrustManagerFactory managers = TrustManagerFactory.getInstance("PKIX");
        managers.init(store);
        SSLContext context = SSLContext.getInstance("TLS");
        context.init(null, managers.getTrustManagers(), null);
        return context;
      } catch (IOException | GeneralSecurityException error) {
        throw new IllegalArgumentException(
            "cannot read the authorities in " + tlsCa + "; give a PEM file", error);
      }
    }
  }
}
