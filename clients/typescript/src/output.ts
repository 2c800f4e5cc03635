// The text that a job writes: sends it in the background, and captures what the job logs.
import { once } from "node:events";
import { StringDecoder } from "node:string_decoder";
import type { Batcher } from "./batcher.js";
import { runningJob } from "./depth.js";
import { Unavailable } from "./errors.js";
import { pause } from "./time.js";
import type * as wire from "./wire.js";

const PAUSE_MS = 200;
const CALL_CHARACTERS = 256 << 10;
/**
 * With this much, the server reaches its limit, and records the gap itself.
 *
 * @internal
 */
export const START_CHARACTERS = (4 << 20) + 4;
/**
 * The server still takes this much of the end.
 *
 * @internal
 */
export const TAIL_CHARACTERS = 64 << 10;
/**
 * The middle of a text is dropped in steps of this length.
 *
 * @internal
 */
export const SLACK_CHARACTERS = 1 << 20;

/** A part of what a job has written. */
export interface Output {
  /** One or more writes. */
  text: string;
  /** The attempt that has written it. */
  attempt: number;
  /** True if the handler has begun again here, and may repeat what it wrote before. */
  first: boolean;
  /** True if text before this part is missing. */
  gap: boolean;
  /** The value of `after` for the output that follows. */
  cursor: string;
}

/** @internal */
export interface OutputEntry {
  receiptHandle: string;
  from: number;
  text: string;
  tail?: boolean;
}

/**
 * Takes the text of one delivery.
 *
 * @internal
 */
export interface OutputSink {
  write(text: string): void;
  finish(): void;
}

const lastWords = new WeakMap<wire.Received, Promise<void>>();

/**
 * Returns the wait for the last text of an ended delivery, if it has any. Its outcome must follow
 * that text through any outage, since the server takes none after a success.
 *
 * @internal
 */
export function lastWordsOf(message: wire.Received): Promise<void> | undefined {
  return lastWords.get(message);
}

/**
 * Collects the text of one delivery, and sends it. Once the server has refused text, only the tail
 * is collected, and sent at the job's end.
 *
 * @internal
 */
export class OutputWriter implements OutputSink {
  readonly #ended = new AbortController();
  #unsent = "";
  #sentBytes = 0;
  #isClosed = false;
  #isRefused = false;
  #sending?: Promise<void>;

  constructor(
    private readonly batcher: Batcher<OutputEntry, undefined>,
    private readonly message: wire.Received,
    private readonly warn: (text: string) => void,
  ) {}

  write(text: string): void {
    if (this.#isClosed || !text) return;
    this.#unsent += text;
    this.#trim(SLACK_CHARACTERS);
    this.#sending ??= this.#sendAll();
  }

  finish(): void {
    this.#isClosed = true;
    this.#ended.abort();
    if (this.#sending) lastWords.set(this.message, this.#sending);
  }

  /** Drops what the server would refuse, if that is more than `slack` characters. */
  #trim(slack: number): void {
    const start = this.#isRefused ? 0 : START_CHARACTERS;
    let end = this.#unsent.length - TAIL_CHARACTERS;
    if (end <= start + slack) return;
    if ((this.#unsent.codePointAt(end - 1) ?? 0) > 0xffff) end--;
    if (this.#isRefused) this.#sentBytes += Buffer.byteLength(this.#unsent.slice(0, end));
    this.#unsent = this.#unsent.slice(0, start) + this.#unsent.slice(end);
  }

  async #sendAll(): Promise<void> {
    // The writes of this turn of the event loop share the first call.
    await Promise.resolve();
    while (this.#unsent) {
      const cutsPair = (this.#unsent.codePointAt(CALL_CHARACTERS - 1) ?? 0) > 0xffff;
      const length = CALL_CHARACTERS + Number(cutsPair);
      // This also replaces a lone surrogate, which the server would refuse.
      const bytes = Buffer.from(this.#unsent.slice(0, length));
      this.#unsent = this.#unsent.slice(length);
      try {
        await this.#send(bytes.toString());
      } catch (error) {
        this.warn(`some output of job ${this.message.messageId} is not kept: ${String(error)}`);
        return this.#sendTail(bytes.toString());
      }
      this.#sentBytes += bytes.length;
      if (this.#unsent.length < CALL_CHARACTERS) await pause(PAUSE_MS, this.#ended.signal);
    }
    this.#sending = undefined;
  }

  async #sendTail(refused: string): Promise<void> {
    this.#unsent = refused + this.#unsent;
    this.#isRefused = true;
    if (!this.#ended.signal.aborted) await once(this.#ended.signal, "abort");
    this.#trim(0);
    await this.#send(Buffer.from(this.#unsent).toString(), true).catch(() => undefined);
  }

  async #send(text: string, tail?: boolean): Promise<void> {
    const entry = { receiptHandle: this.message.receiptHandle, from: this.#sentBytes, text, tail };
    for (;;) {
      try {
        return await this.batcher.add(entry, 0);
      } catch (error) {
        if (!(error instanceof Unavailable)) throw error;
        await pause(PAUSE_MS);
      }
    }
  }
}

const capturing = new WeakMap<wire.Received, (text: string) => void>();
let isInstalled = false;

/**
 * Copies what is written to standard output and standard error in the context of this job.
 *
 * @internal
 */
export function capture(message: wire.Received, write: (text: string) => void): void {
  capturing.set(message, write);
  if (isInstalled) return;
  isInstalled = true;
  for (const stream of [process.stdout, process.stderr]) {
    const original = stream.write.bind(stream) as (...parts: unknown[]) => boolean;
    // The chunks of a piped program may end in the middle of a character.
    const decoders = new WeakMap<wire.Received, StringDecoder>();
    const decode = (job: wire.Received, bytes: Uint8Array) => {
      const decoder = decoders.get(job) ?? new StringDecoder();
      decoders.set(job, decoder);
      return decoder.write(bytes);
    };
    stream.write = (chunk: unknown, ...rest: unknown[]) => {
      const job = runningJob.getStore();
      const copy = job && capturing.get(job);
      if (typeof chunk === "string") copy?.(chunk);
      else if (job && chunk instanceof Uint8Array) copy?.(decode(job, chunk));
      return original(chunk, ...rest);
    };
  }
}
