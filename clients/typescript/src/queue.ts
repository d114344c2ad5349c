// Queues inside the client, which keep its connections from growing with the number of callers. To
// wait for a key, Client.acquire "polls": it repeats an acquire that the leader keeps open for a
// short time. It passes each poll's error, usually a HeldError, to `LocalQueue.observe`.
//
// A Limit combines a timeout and parent signals into one AbortSignal, and its `end` frees its timer
// and listeners.

import { HeldError, UnavailableError, type LeaseError } from './errors.js';
import { Limit, settled } from './limit.js';
import type { Result } from './types.js';

/**
 * The pause between a canceled wait and the next one's turn. If 100 waits are canceled at almost
 * the same time, each would otherwise get its turn and open a connection, only to close it.
 */
const afterCancelMs = 20;
/** The queue position of the waiter that gets the key next. */
const nextInQueue = 1;

/** Semaphore admits a limited number of callers at a time, in order. */
export class Semaphore {
  readonly #waiting = new Set<() => void>();
  #freeSlots: number;

  constructor(size: number) {
    this.#freeSlots = size;
  }

  /**
   * Resolves to true when the caller is admitted and must call `leave`, or to false if `signal`
   * ends its wait.
   */
  async enter(signal: AbortSignal): Promise<boolean> {
    if (this.#freeSlots > 0) {
      this.#freeSlots--;
      return true;
    }

    let admit!: () => void;
    const admitted = new Promise<void>((resolve) => {
      admit = resolve;
    });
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

interface QueueOptions {
  waitMs: number;
  signal: AbortSignal | undefined;
  onWaiting: ((held: HeldError) => void) | undefined;
}

/**
 * LocalQueue has the waits of one owner for one key. Only the first polls the cluster, and the
 * others share what it learns, so they need no connections.
 */
export class LocalQueue {
  readonly #turn = new Semaphore(1);
  readonly #waiters = new Set<LocalWaiter>();
  /** Why the key was last found to be unavailable. */
  #latestError: LeaseError | undefined;

  constructor(readonly operation: string) {}

  get empty(): boolean {
    return this.#waiters.size === 0;
  }

  /** Calls `acquire` when all earlier waits have ended. */
  async wait(
    options: QueueOptions,
    acquire: (signal: AbortSignal) => Promise<Result>,
  ): Promise<Result> {
    const waiter = new LocalWaiter(options);
    this.#waiters.add(waiter);
    try {
      const turn = this.#turn.enter(waiter.turnLimit.signal);
      if (this.#latestError) {
        waiter.notify(this.#latestError, this.#waiters.size - 1);
      }
      const hasTurn = await turn;
      if (!hasTurn) {
        throw this.#errorBeforeTurn(waiter);
      }
      const granted = await acquire(waiter.canceled.signal).finally(() => this.#passTurn(waiter));

      // Tell the remaining waiters who holds the key now.
      this.#waiters.delete(waiter);
      const key = JSON.stringify(granted.key);
      const owner = JSON.stringify(granted.owner);
      this.observe(
        new HeldError(`${key} is held by ${owner} at epoch ${granted.epoch}`, granted, nextInQueue),
      );
      return granted;
    } catch (error) {
      // If `onWaiting` threw, report its exception instead of the cancellation that it caused.
      waiter.callbackFailed.signal.throwIfAborted();
      throw error;
    } finally {
      this.#waiters.delete(waiter);
      waiter.end();
    }
  }

  /** Passes the outcome of a poll to all waiters. */
  observe(error: LeaseError): void {
    this.#latestError = error;
    [...this.#waiters].forEach((waiter, ahead) => waiter.notify(error, ahead));
  }

  #passTurn(waiter: LocalWaiter): void {
    if (waiter.canceled.signal.aborted) {
      setTimeout(() => this.#turn.leave(), afterCancelMs);
    } else {
      this.#turn.leave();
    }
  }

  /** Returns the error of a wait that ended before its turn. */
  #errorBeforeTurn(waiter: LocalWaiter): LeaseError {
    const { signal } = waiter.canceled;
    if (signal.aborted) {
      return new UnavailableError(`${this.operation}: the wait was canceled`, signal.reason);
    }
    if (this.#latestError instanceof HeldError) {
      return withLocalPosition(this.#latestError, waiter.ahead);
    }
    return new UnavailableError(
      `${this.operation}: request not sent: an earlier wait is failing: ${this.#latestError?.message}`,
    );
  }
}

/** One wait in a LocalQueue. */
class LocalWaiter {
  /** Aborted with the exception of `onWaiting`. */
  readonly callbackFailed = new AbortController();
  /** Ends when the caller cancels the wait, or its `onWaiting` throws. */
  readonly canceled: Limit;
  /**
   * Limits the wait for a turn. It ends with `canceled`, or after `waitMs`. That timer starts only
   * with the first `notify`, so that a wait that times out can say why, for example who holds the
   * key.
   */
  readonly turnLimit: Limit;
  /** The number of local waits before this one. */
  ahead = 0;
  readonly #expired = new AbortController();
  readonly #deadline: number;
  readonly #onWaiting: QueueOptions['onWaiting'];
  #timer: ReturnType<typeof setTimeout> | undefined;
  /** The epoch and queue position that `onWaiting` was last told. */
  #lastReported = '';

  constructor({ waitMs, signal, onWaiting }: QueueOptions) {
    this.canceled = new Limit(Infinity, signal, this.callbackFailed.signal);
    this.turnLimit = new Limit(Infinity, this.canceled.signal, this.#expired.signal);
    this.#deadline = performance.now() + waitMs;
    this.#onWaiting = onWaiting;
  }

  /** Receives the outcome of a poll, and calls `onWaiting` if the owner or position has changed. */
  notify(error: LeaseError, ahead: number): void {
    this.ahead = ahead;
    if (this.#deadline !== Infinity) {
      this.#timer ??= setTimeout(
        () => this.#expired.abort(),
        Math.max(0, this.#deadline - performance.now()),
      );
    }
    if (!this.#onWaiting || !(error instanceof HeldError) || this.canceled.signal.aborted) {
      return;
    }
    const state = `${error.record.epoch} ${error.queuePosition + ahead}`;
    if (state !== this.#lastReported) {
      this.#lastReported = state;
      try {
        this.#onWaiting(withLocalPosition(error, ahead));
      } catch (thrown) {
        this.callbackFailed.abort(thrown);
      }
    }
  }

  end(): void {
    clearTimeout(this.#timer);
    this.turnLimit.end();
    this.canceled.end();
  }
}

/** Returns a copy of `held` whose queue position also counts the local waits that are ahead. */
function withLocalPosition(held: HeldError, ahead: number): HeldError {
  return new HeldError(held.message, held.record, held.queuePosition + ahead);
}
