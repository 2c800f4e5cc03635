// Reads Server-Sent Events. The keeper's thread has a copy, which stays small without undici.
import { request as http, type IncomingMessage } from "node:http";
import { request as https } from "node:https";
import type { Socket } from "node:net";
import { text } from "node:stream/consumers";
import { createParser } from "eventsource-parser";
import { fromResponse, unreachable, WaybillError } from "./errors.js";

/** The server sends a comment at least every 30 s. */
const SILENCE_MS = 35_000;

/** A server and the credentials for it. */
export interface Target {
  origin: string;
  prefix: string;
  headers: Record<string, string>;
  ca?: string;
  /** Set once a call has succeeded, which proves that the endpoint is right. */
  isProven?: boolean;
}

/** A connection that the caller has opened, and that is reset if it is given up. */
export interface OwnSocket {
  socket: Socket;
  reset(): void;
}

export async function* readEvents<Event>(
  { origin, prefix, headers, ca, isProven }: Target,
  path: string,
  { body, signal, own }: { body?: object; signal?: AbortSignal; own?: OwnSocket },
): AsyncGenerator<Event, void> {
  const method = body ? "POST" : "GET";
  const hasTls = origin.startsWith("https:");
  const options = {
    method,
    path: prefix + path,
    headers,
    ca,
    timeout: SILENCE_MS,
    ...(own
      ? {
          createConnection: () => own.socket.setTimeout(SILENCE_MS),
          defaultPort: hasTls ? 443 : 80,
        }
      : { agent: false, signal }),
  };
  const request = (hasTls ? https : http)(origin, options);
  const giveUp = (reason: string) => {
    own?.reset();
    request.destroy(new Error(reason));
  };
  const abort = () => giveUp("aborted");
  if (own) signal?.addEventListener("abort", abort);
  request.on("timeout", () => giveUp("the stream is silent"));
  try {
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      request.on("response", resolve).on("error", reject).end(JSON.stringify(body));
    });
    if (response.statusCode !== 200) {
      throw fromResponse(response.statusCode ?? 0, await text(response), isProven);
    }
    const events: Event[] = [];
    const parser = createParser({
      onEvent: ({ event, data }) => events.push({ ...JSON.parse(data), event } as Event),
    });
    for await (const part of response.setEncoding("utf8")) {
      parser.feed(part as string);
      yield* events.splice(0);
    }
  } catch (error) {
    signal?.throwIfAborted();
    throw error instanceof WaybillError ? error : unreachable(origin, error);
  } finally {
    signal?.removeEventListener("abort", abort);
    request.destroy();
  }
}
