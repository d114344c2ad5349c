// A slow renewal is not canceled. Another is sent alongside it, so several can be open, and only
// the newest changes the schedule. With the default interval and a TTL of 10 s, the next is due:
//
//   after a success      3.7 s after that renewal was sent (`timing.maxInterval`)
//   without a response   1.8 s after that renewal was sent (`timing.overlap`)
//   after a failure      in a fraction of the time that is left

import { maxBatch } from './batch.js';
import { isUnserved, type FenceCause, type LeaseError } from './errors.js';
import type { Timing } from './timing.js';

/**
 * Renewals tracks the overlapping renewals of a session or a lease, which are numbered from 1 and
 * end in any order.
 */
export class Renewals {
  /** The number of the latest renewal. */
  #lastStarted = 0;
  /** The highest number of a renewal that has succeeded. */
  #lastSucceeded = 0;
  #dueAt: number;
  /**
   * Keeps large requests from being repeated quickly. It is `timing.maxInterval` if the latest
   * renewal was sent in a full batch, half of that for a batch of half the size, and so on.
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
    return this.#lastStarted;
  }

  /**
   * When the next renewal must be sent. The holder renews everything periodically, which usually
   * happens before this time.
   */
  get dueAt(): number {
    return this.#dueAt;
  }

  /** Whether the latest renewal has failed, or has no response yet. */
  get unconfirmed(): boolean {
    return this.#lastStarted > this.#lastSucceeded;
  }

  /** The error of the latest renewal, if it failed. */
  get failure(): LeaseError | undefined {
    return this.#failure;
  }

  /**
   * Why the lease has not been renewed, in case it reaches its deadline now:
   *
   * - 'rejected': a node has refused a renewal.
   * - 'unreachable': the latest renewal has had no definite response.
   * - 'expired': no renewal has been sent since the last success.
   */
  get fenceCause(): FenceCause {
    if (this.#failure && !isUnserved(this.#failure)) {
      return 'rejected';
    }
    return this.unconfirmed ? 'unreachable' : 'expired';
  }

  /**
   * Returns the number of a new renewal in a batch of `size`, and plans the next in case this one
   * is slow.
   */
  start(now: number, size = 1): number {
    this.#batchDelayMs = (this.timing.maxInterval * size) / maxBatch;
    this.#dueAt = now + Math.max(this.timing.overlap, this.#batchDelayMs);
    this.#lastStarted++;
    return this.#lastStarted;
  }

  succeeded(number: number, sentAt: number): void {
    this.#failure = undefined;
    this.#lastSucceeded = Math.max(this.#lastSucceeded, number);
    if (number === this.#lastStarted) {
      this.#dueAt = sentAt + this.timing.maxInterval;
    }
  }

  /**
   * Schedules the retry of a failed renewal. Its delay is a fraction of the time left, so retries
   * speed up toward the deadline. `end` is when the cluster may expire the lease or session.
   */
  scheduleRetry(number: number, { end, now }: { end: number; now: number }): void {
    if (number === this.#lastStarted) {
      // Near the deadline, a large batch would otherwise be retried in rapid succession.
      const leftMs = Math.max(this.timing.left(end, now), this.#batchDelayMs);
      this.#dueAt = now + this.timing.retryDelay(leftMs);
    }
  }

  /** Sets `failure` and returns true, unless this renewal or a later one has succeeded. */
  recordFailure(number: number, error: LeaseError): boolean {
    if (number <= this.#lastSucceeded) {
      return false;
    }
    this.#failure = error;
    return true;
  }
}
