// Queues inside the client keep its connections from growing with the number of waiting callers.

import { HeldError, UnavailableError, type LeaseError } from './errors.js';
import { Semaphore } from './semaphore.js';
import type { Result } from './types.js';
import { LocalWaiter, type QueueOptions } from './waiter.js';

/**
 * The pause between a canceled wait and the next one's turn. If 100 waits are canceled at almost
 * the same time, each would otherwise get its turn and open a connection, only to close it.
 */
const afterCancelMs = 20;
/** The queue position of the waiter that gets the key next. */
const nextInQueue = 1;

/** What the first wait in a queue gets, to poll the cluster on behalf of all. */
export interface Turn {
  canceled: AbortSignal;
  /** Passes the error of a poll, usually a HeldError, to all waits in the queue. */
  share: (error: LeaseError) => void;
}

type UseTurn = (turn: Turn) => Promise<Result>;

/** LocalQueues has a client's queues. Each exists only while it has waiters. */
export class LocalQueues {
  readonly #queues = new Map<string, LocalQueue>();

  /** Calls `acquire` after the earlier waits of `operation`, which names a key and an owner. */
  async wait(operation: string, options: QueueOptions, acquire: UseTurn): Promise<Result> {
    const queue = this.#queues.get(operation) ?? new LocalQueue(operation);
    this.#queues.set(operation, queue);
    try {
      return await queue.wait(options, acquire);
    } finally {
      if (this.#queues.get(operation)?.empty) {
        this.#queues.delete(operation);
      }
    }
  }
}

/**
 * LocalQueue has the waits of one owner for one key. Only the first polls the cluster, and the
 * others share what it learns, so they need no connections.
 */
class LocalQueue {
  readonly #turn = new Semaphore(1);
  readonly #waiters = new Set<LocalWaiter>();
  /** Why the key was last found to be unavailable. */
  #latestError: LeaseError | undefined;

  constructor(readonly operation: string) {}

  get empty(): boolean {
    return this.#waiters.size === 0;
  }

  /** Calls `acquire` when all earlier waits have ended. */
  async wait(options: QueueOptions, acquire: UseTurn): Promise<Result> {
    const waiter = new LocalWaiter(options);
    this.#waiters.add(waiter);
    try {
      const entering = this.#turn.enter(waiter.gaveUp);
      if (this.#latestError) {
        waiter.notify(this.#latestError, this.#waiters.size - 1);
      }
      const hasTurn = await entering;
      if (!hasTurn) {
        throw this.#errorBeforeTurn(waiter);
      }

      const turn: Turn = { canceled: waiter.canceled, share: (error) => this.#share(error) };
      const granted = await acquire(turn).finally(() => this.#passTurn(waiter));
      this.#waiters.delete(waiter); // it must not hear of its own grant
      this.#announceGrant(granted);
      return granted;
    } catch (error) {
      // If `onWaiting` threw, report its exception instead of the cancellation that it caused.
      waiter.throwIfCallbackFailed();
      throw error;
    } finally {
      this.#waiters.delete(waiter);
      waiter.end();
    }
  }

  /** Tells the remaining waiters who holds the key now. */
  #announceGrant(granted: Result): void {
    const key = JSON.stringify(granted.key);
    const owner = JSON.stringify(granted.owner);
    this.#share(
      new HeldError(`${key} is held by ${owner} at epoch ${granted.epoch}`, granted, nextInQueue),
    );
  }

  #share(error: LeaseError): void {
    this.#latestError = error;
    [...this.#waiters].forEach((waiter, ahead) => waiter.notify(error, ahead));
  }

  #passTurn(waiter: LocalWaiter): void {
    if (waiter.canceled.aborted) {
      setTimeout(() => this.#turn.leave(), afterCancelMs);
    } else {
      this.#turn.leave();
    }
  }

  /** Returns the error of a wait that ended before its turn. */
  #errorBeforeTurn(waiter: LocalWaiter): LeaseError {
    const signal = waiter.canceled;
    if (signal.aborted) {
      return new UnavailableError(`${this.operation}: the wait was canceled`, signal.reason);
    }
    if (this.#latestError instanceof HeldError) {
      return waiter.withLocalPosition(this.#latestError);
    }
    return new UnavailableError(
      `${this.operation}: request not sent: an earlier wait is failing: ${this.#latestError?.message}`,
    );
  }
}
