// Where a worker's jobs run.
import { Delivery, type Source } from "../delivery.js";
import type { Stopped } from "../errors.js";
import type { Outcome } from "../reports.js";
import type * as wire from "../wire.js";
import type { Drop, Keeper } from "./keeper.js";
import { Slots } from "./slots.js";

export interface Attempt {
  /** Returns the outcome, or `undefined` if the end of the session is to release the job. */
  run(): Promise<Outcome | undefined>;
  stop(reason: Stopped["reason"]): void;
  /** Ends the function by force. Only a job in a child process has this. */
  kill?(): void;
  /** Frees the job's slot, once its outcome is on its way. */
  release?(): void;
}

export interface Runner {
  /** The jobs that it can have at this moment, including the running ones. */
  readonly capacity: number;
  /** Resolves when it can run a job. */
  start(): Promise<void>;
  /** Returns `undefined` if it has lost the room for the job since the job was requested. */
  accept(source: Source, message: wire.Received, graceMs: number): Attempt | undefined;
  /** Announces that no further job will come. */
  drain?(): void;
  close(): Promise<void>;
}

/** Runs jobs in the worker's own event loop. */
export class LocalRunner implements Runner {
  readonly #slots: Slots;
  readonly #unwatch: Drop;

  constructor(
    private readonly sources: readonly Source[],
    readonly capacity: number,
    keeper: Keeper,
  ) {
    this.#slots = Slots.withRoomFor(capacity);
    this.#unwatch = keeper.watch(this.#slots);
  }

  async start(): Promise<void> {
    for (const { definitions } of this.sources) await definitions.starts.run();
  }

  accept(source: Source, message: wire.Received, graceMs: number): Attempt {
    const delivery = new Delivery(source, message);
    const slot = this.#slots.occupy(message.delivery ?? "", graceMs);
    return {
      run: () => delivery.run(),
      release: () => {
        delivery.allowSends();
        this.#slots.free(slot);
      },
      stop: (reason) => delivery.stop(reason),
    };
  }

  close(): Promise<void> {
    return this.#unwatch();
  }
}
