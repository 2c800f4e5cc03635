// Passes a job's text from a child to its worker, which sends it even if the child dies.
import { type OutputSink, UNSENT_CHARACTERS } from "../output.js";

const WINDOW_MS = 100;
/** Further writes in a window share a message, so that a tight loop cannot flood the worker. */
const WINDOW_MESSAGES = 200;

export class OutputRelay implements OutputSink {
  #unsent = "";
  #roomCharacters = UNSENT_CHARACTERS;
  #windowEndMs = 0;
  #messages = 0;
  #timer?: NodeJS.Timeout;

  constructor(private readonly pass: (text: string) => void) {}

  write(text: string): void {
    const kept = text.slice(0, this.#roomCharacters);
    this.#roomCharacters -= kept.length;
    this.#unsent += kept;
    // A job that computes lets no timer fire, so the clock decides.
    const nowMs = performance.now();
    if (nowMs >= this.#windowEndMs) {
      this.#windowEndMs = nowMs + WINDOW_MS;
      this.#messages = 0;
    }
    if (++this.#messages <= WINDOW_MESSAGES) this.#flush();
    else this.#timer ??= setTimeout(() => this.#flush(), WINDOW_MS);
  }

  finish(): Promise<void> {
    this.#flush();
    return Promise.resolve();
  }

  #flush(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    if (this.#unsent) this.pass(this.#unsent);
    this.#unsent = "";
  }
}
