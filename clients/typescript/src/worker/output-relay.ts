// Passes a job's text from a child to its worker, which sends it even if the child dies.
import { type OutputSink, SLACK_CHARACTERS, START_CHARACTERS, TAIL_CHARACTERS } from "../output.js";

const WINDOW_MS = 100;
/** Further writes in a window share a message, so that a tight loop cannot flood the worker. */
const WINDOW_MESSAGES = 200;

export class OutputRelay implements OutputSink {
  #unsent = "";
  #roomCharacters = START_CHARACTERS;
  #windowEndMs = 0;
  #messages = 0;
  #timer?: NodeJS.Timeout;

  constructor(private readonly pass: (text: string) => void) {}

  write(text: string): void {
    if (text.length > this.#roomCharacters) return this.#writeTail(text);
    this.#roomCharacters -= text.length;
    this.#unsent += text;
    // A job that computes lets no timer fire, so the clock decides.
    const nowMs = performance.now();
    if (nowMs >= this.#windowEndMs) {
      this.#windowEndMs = nowMs + WINDOW_MS;
      this.#messages = 0;
    }
    if (++this.#messages <= WINDOW_MESSAGES) this.#flush();
    else this.#timer ??= setTimeout(() => this.#flush(), WINDOW_MS);
  }

  finish(): void {
    this.#flush();
  }

  /** Beyond the limit, text goes only while the event loop turns, so that no messages pile up. */
  #writeTail(text: string): void {
    if (this.#roomCharacters >= 0) {
      this.#unsent += text.slice(0, this.#roomCharacters);
      this.#flush();
    }
    this.#unsent += text.slice(Math.max(this.#roomCharacters, 0));
    this.#roomCharacters = -1;
    if (this.#unsent.length > SLACK_CHARACTERS) this.#unsent = this.#unsent.slice(-TAIL_CHARACTERS);
    this.#timer ??= setTimeout(() => this.#flush(), WINDOW_MS);
  }

  #flush(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    if (this.#unsent) this.pass(this.#unsent);
    this.#unsent = "";
  }
}
