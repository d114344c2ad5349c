import { maxOpenCalls, Semaphore } from './semaphore.js';

/**
 * The slots of a client's waits: for first polls, and for each priority of token. A wait keeps its
 * slot while it queues for a token, so rejected waits would otherwise block new ones.
 */
export class PollSlots {
  readonly first = new Semaphore(maxOpenCalls);
  readonly normal = new Semaphore(maxOpenCalls);
  readonly spare = new Semaphore(maxOpenCalls);
}

/**
 * PollSlot spreads a burst of waits over few connections. A wait holds a slot while it has open
 * polls, until one of them returns "held". From then on, the wait is in the key's queue. It may stay
 * there forever, so it needs no slot.
 */
export class PollSlot {
  #state: 'without' | 'queued' | 'holding' | 'done' = 'without';
  #semaphore: Semaphore | undefined;

  /** `signal` ends a wait for the slot, and `onAdmitted` runs if that wait succeeds. */
  constructor(
    readonly signal: AbortSignal,
    readonly onAdmitted: () => void,
  ) {}

  /** Reports whether a poll may be sent. If not, the wait is queued at `semaphore`. */
  admit(semaphore: Semaphore): boolean {
    if (this.#state === 'without') {
      this.#semaphore = semaphore;
      this.#state = semaphore.tryEnter() ? 'holding' : 'queued';
      if (this.#state === 'queued') {
        void this.#queueAt(semaphore);
      }
    }
    return this.#state !== 'queued';
  }

  async #queueAt(semaphore: Semaphore): Promise<void> {
    const admitted = await semaphore.enter(this.signal);
    if (admitted && this.#state === 'done') {
      semaphore.leave();
    } else if (admitted) {
      this.#state = 'holding';
      this.onAdmitted();
    }
  }

  /** Gives up the slot until the next poll. Reports whether there was one. */
  leave(): boolean {
    if (this.#state !== 'holding') {
      return false;
    }
    this.#state = 'without';
    this.#semaphore?.leave();
    return true;
  }

  /** Gives up the slot for good, because the wait is in the key's queue, or is over. */
  finish(): void {
    this.leave();
    this.#state = 'done';
  }
}
