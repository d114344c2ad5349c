import { maxBatch } from './batch.js';
import { isUnserved, type FenceCause, type LeaseError } from './errors.js';
import type { Timing } from './timing.js';

/** Renewals tracks the overlapping renewals of a session or a lease, which are numbered from 1 and end in any order. */
export class Renewals {
  #started = 0;
  #succeeded = 0;
  #dueAt: number;
  /** Spaces repetitions by the size of the latest request: a whole interval for a full batch. */
  #pace = 0;
  #failure: LeaseError | undefined;

  /** `sentAt` is the send time of the request that created the session or lease. */
  constructor(
    readonly timing: Timing,
    sentAt: number,
  ) {
    this.#dueAt = sentAt + timing.maxInterval;
  }

  get started(): number {
    return this.#started;
  }

  /** The latest time for the next renewal. A round usually comes first. */
  get dueAt(): number {
    return this.#dueAt;
  }

  /** The error of the latest renewal, if it failed. */
  get failure(): LeaseError | undefined {
    return this.#failure;
  }

  /** Why a deadline that passes now was not extended. */
  get fenceCause(): FenceCause {
    if (this.#failure && !isUnserved(this.#failure)) {
      return 'rejected';
    }
    return this.#started > this.#succeeded ? 'unreachable' : 'expired';
  }

  /** Returns the number of a new renewal in a batch of `size`, and plans the next in case this one is slow. */
  start(now: number, size = 1): number {
    this.#pace = (this.timing.maxInterval * size) / maxBatch;
    this.#dueAt = now + Math.max(this.timing.overlap, this.#pace);
    return ++this.#started;
  }

  succeeded(number: number, sentAt: number): void {
    this.#failure = undefined;
    this.#succeeded = Math.max(this.#succeeded, number);
    if (number === this.#started) {
      this.#dueAt = sentAt + this.timing.maxInterval;
    }
  }

  /** Plans the retry of a renewal that failed to extend `end`. */
  failed(number: number, { end, now }: { end: number; now: number }): void {
    if (number === this.#started) {
      this.#dueAt = now + this.timing.retryDelay(Math.max(this.timing.left(end, now), this.#pace));
    }
  }

  /** Records why a renewal has not succeeded, unless a later one has. Reports whether it did. */
  note(number: number, error: LeaseError): boolean {
    if (number > this.#succeeded) {
      this.#failure = error;
    }
    return number > this.#succeeded;
  }
}
