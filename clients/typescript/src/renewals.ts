// A slow renewal is not canceled. Another is sent after `timing.overlap`, so several can be open,
// and only the newest changes the schedule. The Renewer reads `dueAt` to decide when to send one.
// `timing.maxInterval` is the longest regular time between renewals, and an `end` is when the
// cluster may expire the lease or session.

import { maxBatch } from './batch.js';
import { isUnserved, type FenceCause, type LeaseError } from './errors.js';
import type { Timing } from './timing.js';

/**
 * Renewals tracks the overlapping renewals of a session or a lease, which are numbered from 1 and
 * end in any order.
 */
export class Renewals {
  /** The number of the latest renewal. */
  #started = 0;
  /** The highest number of a renewal that has succeeded. */
  #succeeded = 0;
  #dueAt: number;
  /**
   * Keeps large requests from being repeated quickly. It is `timing.maxInterval` if the latest
   * renewal was in a full batch, half of that for half a batch, and so on.
   */
  #batchDelayMs = 0;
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

  /** The latest time for the next renewal. The holder's periodic round usually comes first. */
  get dueAt(): number {
    return this.#dueAt;
  }

  /** The error of the latest renewal, if it failed. */
  get failure(): LeaseError | undefined {
    return this.#failure;
  }

  /** The cause of a fence now: a renewal was rejected, was not served, or was never sent. */
  get fenceCause(): FenceCause {
    if (this.#failure && !isUnserved(this.#failure)) {
      return 'rejected';
    }
    return this.#started > this.#succeeded ? 'unreachable' : 'expired';
  }

  /**
   * Returns the number of a new renewal in a batch of `size`, and plans the next in case this one
   * is slow.
   */
  start(now: number, size = 1): number {
    this.#batchDelayMs = (this.timing.maxInterval * size) / maxBatch;
    this.#dueAt = now + Math.max(this.timing.overlap, this.#batchDelayMs);
    this.#started++;
    return this.#started;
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
      const leftMs = Math.max(this.timing.left(end, now), this.#batchDelayMs);
      this.#dueAt = now + this.timing.retryDelay(leftMs);
    }
  }

  /** Records why a renewal has not succeeded. Returns false instead if a later one has. */
  note(number: number, error: LeaseError): boolean {
    if (number <= this.#succeeded) {
      return false;
    }
    this.#failure = error;
    return true;
  }
}
