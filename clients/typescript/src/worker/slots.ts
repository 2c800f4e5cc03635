// The jobs that run in this process, in memory that the keeper's thread can read at any time.
// A message to that thread for each job would slow short jobs down.

export class Slots {
  readonly #marks: Int32Array;
  readonly #gracesMs: Int32Array;
  readonly #freed: number[] = [];
  #unused = 0;

  constructor(readonly memory: SharedArrayBuffer) {
    const numbers = new Int32Array(memory);
    this.#marks = numbers.subarray(0, numbers.length / 2);
    this.#gracesMs = numbers.subarray(numbers.length / 2);
  }

  static withRoomFor(jobs: number): Slots {
    return new Slots(new SharedArrayBuffer(2 * jobs * Int32Array.BYTES_PER_ELEMENT));
  }

  /** Returns the index for `free`. */
  occupy(delivery: string, graceMs: number): number {
    const index = this.#freed.pop() ?? this.#unused++;
    this.#gracesMs[index] = graceMs;
    this.#marks[index] = markOf(delivery);
    return index;
  }

  free(index: number): void {
    this.#marks[index] = 0;
    this.#freed.push(index);
  }

  /** Returns the mark of each running job, with the time that it has to end after a stop. */
  jobs(): [mark: number, graceMs: number][] {
    return [...this.#marks].flatMap((mark, index) =>
      mark === 0 ? [] : [[mark, this.#gracesMs[index] ?? 0]],
    );
  }
}

/** Hashes a delivery's name to a number other than 0. */
export function markOf(delivery: string): number {
  let hash = 0x811c9dc5;
  for (let index = 0; index < delivery.length; index++) {
    hash = Math.imul(hash ^ delivery.charCodeAt(index), 0x01000193);
  }
  return hash || 1;
}
