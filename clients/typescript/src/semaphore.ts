import { settled } from './limit.js';

/** Each open call needs a connection, and nodes limit the connections of a host. */
export const maxOpenCalls = 64;

/** Semaphore admits a limited number of callers at a time, in order. */
export class Semaphore {
  readonly #waiting = new Set<() => void>();
  #freeSlots: number;

  constructor(size: number) {
    this.#freeSlots = size;
  }

  /** Admits the caller if that needs no wait. It must then call `leave`. */
  tryEnter(): boolean {
    if (this.#freeSlots === 0) {
      return false;
    }
    this.#freeSlots--;
    return true;
  }

  /**
   * Resolves to true when the caller is admitted and must call `leave`, or to false if `signal`
   * ends its wait.
   */
  async enter(signal: AbortSignal): Promise<boolean> {
    if (this.tryEnter()) {
      return true;
    }

    const { promise: admitted, resolve: admit } = Promise.withResolvers<void>();
    this.#waiting.add(admit);
    await settled(admitted, signal);

    // `leave` removes the caller that it admits, so one that is still listed was not admitted.
    const stillWaiting = this.#waiting.delete(admit);
    return !stillWaiting;
  }

  leave(): void {
    const [admit] = this.#waiting;
    if (admit) {
      this.#waiting.delete(admit);
      admit();
    } else {
      this.#freeSlots++;
    }
  }
}
