// In the keeper's thread: a connection whose plain close tells the server of the worker's death.
import { once } from "node:events";
import { connect, isIP } from "node:net";
import { connect as connectTls } from "node:tls";
import type { OwnSocket, Target } from "../events.js";

const CONNECT_MS = 35_000;

/** Connects, and returns the socket with the addresses of both its ends. */
export async function openSocket(
  { origin, ca }: Target,
  signal: AbortSignal,
): Promise<OwnSocket & { ends: { localAddress: string; remoteAddress: string } }> {
  const url = new URL(origin);
  const hasTls = url.protocol === "https:";
  const host = url.hostname.replace(/^\[|\]$/g, "");
  const tcp = connect({ host, port: Number(url.port || (hasTls ? 443 : 80)), noDelay: true });
  const timer = setTimeout(() => tcp.destroy(new Error("the connection timed out")), CONNECT_MS);
  try {
    await once(tcp, "connect", { signal });
  } catch (error) {
    tcp.destroy();
    throw error;
  } finally {
    clearTimeout(timer);
  }
  // The request reports the errors.
  tcp.on("error", () => undefined);
  const servername = isIP(host) ? undefined : host;
  return {
    ends: {
      localAddress: addressOf(tcp.localAddress, tcp.localPort),
      remoteAddress: addressOf(tcp.remoteAddress, tcp.remotePort),
    },
    socket: hasTls ? connectTls({ socket: tcp, host, servername, ca }) : tcp,
    reset: () => void (tcp.destroyed || tcp.resetAndDestroy()),
  };
}

function addressOf(address: string | undefined, port: number | undefined): string {
  const host = (address ?? "").replace(/%.*/, "");
  return host.includes(":") ? `[${host}]:${port}` : `${host}:${port}`;
}
