package dev.waybill.usage;

import static java.nio.charset.StandardCharsets.UTF_8;

import dev.waybill.WaybillClient;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Semaphore;

/** A proxy before the tests' server that loses every ping, and can answer with a page. */
final class Gateway implements AutoCloseable {
  /** Gets a permit for each stream that it answers with its page. */
  final Semaphore refusedStreams = new Semaphore(0);

  /** The status of the page, or 0. */
  volatile int status;

  private final ServerSocket listener = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
  private final ExecutorService threads = Executors.newCachedThreadPool();

  Gateway() throws IOException {
    URI target = URI.create("http://" + WithServer.SERVER.endpoint());
    Callable<Void> accept =
        () -> {
          while (true) {
            Socket client = listener.accept();
            Socket server = new Socket(target.getHost(), target.getPort());
            threads.submit(() -> forward(client, server, true));
            threads.submit(() -> forward(server, client, false));
          }
        };
    threads.submit(accept);
  }

  WaybillClient.Builder client() {
    return WaybillClient.builder().endpoint("127.0.0.1:" + listener.getLocalPort());
  }

  private Void forward(Socket from, Socket to, boolean isRequest) throws IOException {
    byte[] bytes = new byte[1 << 16];
    try (from;
        to) {
      for (int count; (count = from.getInputStream().read(bytes)) > 0; ) {
        String text = new String(bytes, 0, count, UTF_8);
        int page = status;
        if (page != 0 && text.contains("/sessions HTTP/1.1")) {
          refusedStreams.release();
        }
        if (isRequest && page != 0) {
          String head = "HTTP/1.1 " + page + " No\r\nconnection: close\r\ncontent-length: 6";
          from.getOutputStream().write((head + "\r\n\r\n<html>").getBytes(UTF_8));
          // A close with unread input would reset the connection, and the page might be lost.
          from.getInputStream().readAllBytes();
        } else if (isRequest || !text.matches("(?s).*event: ?ping.*")) {
          to.getOutputStream().write(bytes, 0, count);
        }
      }
    }
    return null;
  }

  @Override
  public void close() throws IOException {
    listener.close();
    threads.shutdown();
  }
}
