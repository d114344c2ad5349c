// A caller waits for a held key by sending the cluster a series of long requests, or "polls". If
// 100 callers in one process waited for the same key that way, they would need 100 connections.
//
// So the callers that wait for the same key as the same owner form a queue inside the client. Only
// the first has the "turn", and polls. The others learn from it who holds the key, and get the turn
// in order.

import { HeldError, UnavailableError, type LeaseError } from './errors.js';
import { realTime } from './realtime.js';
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

/** Turn is given to the first caller in a queue, which polls the cluster on behalf of all. */
export interface Turn {
  /** Aborted when that caller's wait is canceled. */
  canceled: AbortSignal;
  /** Passes the error of a poll, usually a HeldError, to all waits in the queue. */
  share: (error: LeaseError) => void;
}

/** Polls the cluster until the key is granted, or throws. */
type UseTurn = (turn: Turn) => Promise<Result>;

/** LocalQueues has a client's queues. Each exists only while it has waiters. */
export class LocalQueues {
  readonly #queues = new Map<string, LocalQueue>();

  /**
   * Joins the queue named `operation`, a text that identifies the key and the owner. Calls
   * `acquire` when the earlier waits in that queue have ended.
   */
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

/** LocalQueue has the waits of one owner for one key. */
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
      // Get in line, and meanwhile tell the new waiter what the queue already knows.
      const entering = this.#turn.enter(waiter.gaveUp);
      if (this.#latestError) {
        const ahead = this.#waiters.size - 1;
        waiter.notify(this.#latestError, ahead);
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
      realTime.setTimeout(() => this.#turn.leave(), afterCancelMs);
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
