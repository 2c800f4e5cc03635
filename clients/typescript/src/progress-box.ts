// A job's latest progress, in memory that the keeper can read while the job blocks its thread.
import type * as wire from "./wire.js";

/** Odd while a report is being written. */
const VERSION = 0;
const DELIVERED = 1;
const IS_CLOSED = 2;
const TEXT_LENGTH = 3;
const FRACTION_OFFSET = 16;
const TEXT_OFFSET = 24;
/** The server keeps half of this. */
const TEXT_BYTES = 512;

export class ProgressBox {
  readonly #words: Int32Array;
  readonly #bytes: Buffer;

  constructor(readonly memory = new SharedArrayBuffer(TEXT_OFFSET + TEXT_BYTES)) {
    this.#words = new Int32Array(memory);
    this.#bytes = Buffer.from(memory);
  }

  /** Changes with each report. */
  get version(): number {
    return Atomics.load(this.#words, VERSION);
  }

  /** The latest version that the job's own thread has sent. */
  get delivered(): number {
    return Atomics.load(this.#words, DELIVERED);
  }

  set delivered(version: number) {
    Atomics.store(this.#words, DELIVERED, version);
  }

  get isClosed(): boolean {
    return Atomics.load(this.#words, IS_CLOSED) === 1;
  }

  close(): void {
    Atomics.store(this.#words, IS_CLOSED, 1);
  }

  write({ fraction, text }: wire.Progress): void {
    Atomics.add(this.#words, VERSION, 1);
    this.#bytes.writeDoubleLE(typeof fraction === "number" ? fraction : NaN, FRACTION_OFFSET);
    this.#words[TEXT_LENGTH] = typeof text === "string" ? this.#bytes.write(text, TEXT_OFFSET) : 0;
    Atomics.add(this.#words, VERSION, 1);
  }

  /** Returns `undefined` if the job has written meanwhile. */
  read(): wire.Progress | undefined {
    const { version } = this;
    const fraction = this.#bytes.readDoubleLE(FRACTION_OFFSET);
    const end = TEXT_OFFSET + Atomics.load(this.#words, TEXT_LENGTH);
    const text = this.#bytes.toString("utf8", TEXT_OFFSET, end) || undefined;
    return version % 2 === 0 && version === this.version ? { fraction, text } : undefined;
  }
}
