package dev.waybill;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Future;

/** A real server with an empty store, on loopback. It ends with this process at the latest. */
public final class TestServer implements AutoCloseable {
  private static final long START_MS = 60_000;

  /** Segments that are small but take the largest job, on a disk that may be nearly full. */
  private static final String BROKER_CONFIG =
      "mappedFileSizeCommitLog: 16777216\ndiskMaxUsedSpaceRatio: 100\n";

  /** Runs the server until standard input closes, as it does when this process is killed. */
  private static final String SUPERVISOR =
      "\"$@\" & exec >&- 2>&-; trap '' INT; read -r _; kill -KILL $!; wait; rm -rf \"$0\"";

  private final Process supervisor;
  private final String endpoint;

  private TestServer(Process supervisor, String endpoint) {
    this.supervisor = supervisor;
    this.endpoint = endpoint;
  }

  /** Starts the program that WAYBILL_SERVER_BINARY names, or else {@code waybill} on the PATH. */
  public static TestServer start() {
    try {
      Path folder = Files.createTempDirectory("waybill-");
      Path log = folder.resolve("server.log");
      ProcessBuilder builder = new ProcessBuilder(command(folder)).redirectError(log.toFile());
      builder.environment().keySet().retainAll(List.of("PATH"));
      Process supervisor = builder.start();
      Future<?> limit = Threads.after(START_MS, () -> release(supervisor));
      String banner = supervisor.inputReader().readLine();
      limit.cancel(false);
      if (banner == null) {
        String said = Files.exists(log) ? Files.readString(log) : "";
        release(supervisor);
        throw new IOException(said);
      }
      return new TestServer(supervisor, Json.tree(banner).path("endpoint").asText());
    } catch (IOException error) {
      String advice = "put waybill on the PATH, or set WAYBILL_SERVER_BINARY";
      throw new WaybillException("the test server has not started; " + advice, error);
    }
  }

  /** Returns {@code HOST:PORT}. */
  public String endpoint() {
    return endpoint;
  }

  /** Returns a new client of this server. */
  public WaybillClient client() {
    return WaybillClient.builder().withoutSecurity().endpoint(endpoint).build();
  }

  /** Ends the server, and removes its data. */
  @Override
  public void close() {
    release(supervisor);
    supervisor.onExit().join();
  }

  private static List<String> command(Path folder) throws IOException {
    Path config = Files.writeString(folder.resolve("broker.yaml"), BROKER_CONFIG);
    List<String> words = new ArrayList<>(List.of("/bin/sh", "-c", SUPERVISOR, folder.toString()));
    words.add(Checks.variable("WAYBILL_SERVER_BINARY", "waybill"));
    words.addAll(List.of("standalone", "--output", "json", "--no-console", "--flush", "async"));
    words.addAll(List.of("--data-dir", folder + "/data", "--broker-config", config.toString()));
    for (String option : List.of("--listen", "--broker-listen", "--admin-listen")) {
      words.addAll(List.of(option, "127.0.0.1:0"));
    }
    return words;
  }

  private static void release(Process supervisor) {
    try {
      supervisor.getOutputStream().close();
    } catch (IOException error) {
      Log.LOGGER.debug("the test server has ended already", error);
    }
  }
}
