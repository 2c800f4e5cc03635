package dev.waybill;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.BufferedInputStream;
import java.io.ByteArrayOutputStream;
import java.io.EOFException;
import java.io.IOException;
import java.io.InputStream;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Proxy;
import java.net.Socket;
import java.net.URI;
import java.util.function.BiConsumer;
import javax.net.ssl.SSLParameters;
import javax.net.ssl.SSLSocket;

/**
 * One stream of a session, on a socket of its own.
 *
 * <p>The server takes a plain close between the stream's stated addresses for the worker's death,
 * and moves its jobs at once. HttpClient can neither tell those addresses nor reset a connection.
 */
final class EventStream {
  /** The server sends a comment at least every 30 s. */
  private static final int SILENCE_MS = 35_000;

  private static final int BYTES_MAX = 64 << 10;

  private final Connection connection;
  private final Socket tcp = new Socket(Proxy.NO_PROXY);

  EventStream(Connection connection) {
    this.connection = connection;
  }

  /** Passes on the name and the data of each event, until the stream ends. */
  void read(String path, ObjectNode request, BiConsumer<String, JsonNode> listener) {
    try {
      InputStream body = readHead(post(path, request));
      String event = "";
      String data = "";
      for (String line = readLine(body); line != null; line = readLine(body)) {
        if (line.startsWith("event:")) {
          event = line.substring("event:".length()).strip();
        } else if (line.startsWith("data:")) {
          data = line.substring("data:".length());
        } else if (line.isEmpty() && !event.isEmpty()) {
          listener.accept(event, Json.tree(data));
          event = "";
        }
      }
    } catch (IOException error) {
      throw connection.unreachable(error);
    } finally {
      reset();
    }
  }

  synchronized void reset() {
    try (Socket closing = tcp) {
      if (!closing.isClosed()) {
        closing.setSoLinger(true, 0);
      }
    } catch (IOException error) {
      Log.LOGGER.debug("cannot reset a stream", error);
    }
  }

  private InputStream post(String path, ObjectNode request) throws IOException {
    final Socket socket = connect();
    request.put("localAddress", endOf(tcp.getLocalAddress(), tcp.getLocalPort()));
    request.put("remoteAddress", endOf(tcp.getInetAddress(), tcp.getPort()));
    final String body = Json.text(request);
    StringBuilder text = new StringBuilder();
    text.append("POST " + connection.base.getRawPath() + path + " HTTP/1.1\r\n");
    text.append("host: " + connection.base.getRawAuthority() + "\r\nconnection: close\r\n");
    connection.headers().forEach((name, value) -> text.append(name + ": " + value + "\r\n"));
    text.append("content-length: " + body.getBytes(UTF_8).length + "\r\n\r\n" + body);
    socket.getOutputStream().write(text.toString().getBytes(UTF_8));
    return new BufferedInputStream(socket.getInputStream());
  }

  private static String endOf(InetAddress address, int port) {
    String host = address.getHostAddress().replaceFirst("%.*", "");
    return (host.contains(":") ? "[" + host + "]" : host) + ":" + port;
  }

  private Socket connect() throws IOException {
    URI base = connection.base;
    String host = base.getHost().replaceAll("[\\[\\]]", "");
    int usualPort = connection.tls == null ? 80 : 443;
    int port = base.getPort() < 0 ? usualPort : base.getPort();
    tcp.connect(new InetSocketAddress(host, port), Connection.CONNECT_MS);
    tcp.setTcpNoDelay(true);
    tcp.setSoTimeout(SILENCE_MS);
    if (connection.tls == null) {
      return tcp;
    }
    SSLSocket socket =
        (SSLSocket) connection.tls.getSocketFactory().createSocket(tcp, host, port, false);
    SSLParameters parameters = socket.getSSLParameters();
    parameters.setEndpointIdentificationAlgorithm("HTTPS");
    socket.setSSLParameters(parameters);
    return socket;
  }

  /** Returns the body of a success, and throws the error of any other response. */
  private InputStream readHead(InputStream input) throws IOException {
    String first = requireLine(input);
    if (!first.matches("HTTP/1\\.\\d \\d{3}.*")) {
      throw new IOException("the response is not HTTP");
    }
    int status = Integer.parseInt(first.substring(9, 12));
    InputStream body = input;
    int length = BYTES_MAX;
    for (String line = requireLine(input); !line.isEmpty(); line = requireLine(input)) {
      if (line.matches("(?i)transfer-encoding: *chunked")) {
        body = new Chunks(input);
      } else if (line.matches("(?i)content-length: *\\d{1,4}")) {
        length = Integer.parseInt(line.replaceAll("\\D", ""));
      }
    }
    if (status != 200) {
      throw connection.errorOf(status, body.readNBytes(length));
    }
    return body;
  }

  /** Returns null at the end of the input. */
  private static String readLine(InputStream input) throws IOException {
    ByteArrayOutputStream line = new ByteArrayOutputStream();
    for (int next = input.read(); next != '\n'; next = input.read()) {
      if (next < 0) {
        return null;
      }
      if (line.size() == BYTES_MAX) {
        throw new IOException("a line of the response is too long");
      }
      line.write(next);
    }
    return line.toString(UTF_8).stripTrailing();
  }

  private static String requireLine(InputStream input) throws IOException {
    String line = readLine(input);
    if (line == null) {
      throw new EOFException("the response has ended early");
    }
    return line;
  }

  /** A body in HTTP's chunked encoding. */
  private static final class Chunks extends InputStream {
    private final InputStream input;
    private int left;
    private boolean hasEnded;

    Chunks(InputStream input) {
      this.input = input;
    }

    @Override
    public int read() throws IOException {
      while (left == 0 && !hasEnded) {
        // An empty line follows each chunk.
        String size = requireLine(input).replaceFirst(";.*", "");
        if (!size.matches("\\p{XDigit}{0,7}")) {
          throw new IOException("the response has an invalid chunk");
        }
        left = size.isEmpty() ? 0 : Integer.parseInt(size, 16);
        hasEnded = left == 0 && !size.isEmpty();
      }
      if (hasEnded) {
        return -1;
      }
      left--;
      return input.read();
    }
  }
}
