import { HeldError, type LeaseError } from './errors.js';
import { Limit } from './limit.js';
import { realTime, type Timer } from './realtime.js';

export interface QueueOptions {
  waitMs: number;
  signal: AbortSignal | undefined;
  onWaiting: ((held: HeldError) => void) | undefined;
}

/**
 * LocalWaiter is one caller that waits for a key. It tracks when that wait must end, and reports
 * the caller's queue position to its `onWaiting` callback.
 *
 * To save connections, a client's waits for the same key and owner form a LocalQueue. Only the
 * first sends requests ("polls") to the cluster. The queue passes the error of each poll, usually
 * "the key is held", to `notify` of every waiter.
 */
export class LocalWaiter {
  readonly #callbackFailed = new AbortController();
  readonly #canceled: Limit;
  readonly #gaveUp: Limit;
  readonly #expired = new AbortController();
  readonly #deadline: number;
  readonly #onWaiting: QueueOptions['onWaiting'];
  #timer: Timer | undefined;
  /** The number of local waits before this one. */
  #ahead = 0;
  /** The epoch and queue position that `onWaiting` was last told. */
  #lastReported = '';

  constructor({ waitMs, signal, onWaiting }: QueueOptions) {
    // A Limit without a timeout just combines signals: it is aborted when any of them is.
    this.#canceled = new Limit(Infinity, signal, this.#callbackFailed.signal);
    this.#gaveUp = new Limit(Infinity, this.#canceled.signal, this.#expired.signal);
    this.#deadline = realTime.now() + waitMs;
    this.#onWaiting = onWaiting;
  }

  /** Aborted when the caller cancels the wait, or its `onWaiting` throws. */
  get canceled(): AbortSignal {
    return this.#canceled.signal;
  }

  /** Aborted when the wait is canceled, or its time is up. */
  get gaveUp(): AbortSignal {
    return this.#gaveUp.signal;
  }

  throwIfCallbackFailed(): void {
    this.#callbackFailed.signal.throwIfAborted();
  }

  /** Receives the outcome of a poll, and calls `onWaiting` if the owner or position has changed. */
  notify(error: LeaseError, ahead: number): void {
    this.#ahead = ahead;
    // A wait that times out throws the latest error, which says who holds the key. So it must not
    // time out before there is an error. The deadline itself still counts from the start.
    this.#startTimeout();
    if (error instanceof HeldError) {
      this.#reportIfChanged(error);
    }
  }

  #startTimeout(): void {
    if (this.#deadline !== Infinity) {
      this.#timer ??= realTime.setTimeout(
        () => this.#expired.abort(),
        Math.max(0, this.#deadline - realTime.now()),
      );
    }
  }

  #reportIfChanged(held: HeldError): void {
    if (!this.#onWaiting || this.#canceled.signal.aborted) {
      return;
    }
    const state = `${held.record.epoch} ${held.queuePosition + this.#ahead}`;
    if (state !== this.#lastReported) {
      this.#lastReported = state;
      try {
        this.#onWaiting(this.withLocalPosition(held));
      } catch (thrown) {
        this.#callbackFailed.abort(thrown);
      }
    }
  }

  end(): void {
    realTime.clearTimeout(this.#timer);
    this.#gaveUp.end();
    this.#canceled.end();
  }

  /** Returns a copy of `held` whose queue position also counts the local waits that are ahead. */
  withLocalPosition(held: HeldError): HeldError {
    return new HeldError(held.message, held.record, held.queuePosition + this.#ahead);
  }
}
