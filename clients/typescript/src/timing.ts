// Timing rules, in milliseconds on the holder's clock. They match the Go package holder.
//
// For example, take a TTL of 10 s, a margin of 2 s, and a successful renewal that was sent at 0 s.
// The next is due after the interval, at 3.3 s. If no more succeed, the work is told to stop at the
// deadline (8 s), the hard deadline follows at 9 s, and the lease may end at 10 s.

/** How long a caller whose work has ended waits for the release. */
export const releaseGraceMs = 3000;
/** Timers stop while a machine sleeps, so the clock is read at least this often. */
export const maxSleepMs = 1000;
const minRetryMs = 20;
const maxRetryMs = 1000;
const maxReleaseMs = 60_000;

/** Timing has the durations of a holder's leases. Invariant: 0 < marginMs < ttlMs. */
export class Timing {
  constructor(
    readonly ttlMs: number,
    readonly marginMs: number,
  ) {}

  /**
   * When a lease or session may end. It counts from when the successful attempt was sent, for at
   * most the TTL.
   */
  end(result: { sentAt: number; remainingMs: number }): number {
    return result.sentAt + Math.min(result.remainingMs, this.ttlMs);
  }

  /** When the holder of a lease that may end at `end` has to stop. */
  deadline(end: number): number {
    return end - this.marginMs;
  }

  /** When work that has not stopped at the deadline must be ended by force. */
  hardDeadline(end: number): number {
    return end - this.marginMs / 2;
  }

  /** How long a renewal lets the holder work, and so the timeout of its request. */
  get window(): number {
    return this.ttlMs - this.marginMs;
  }

  /** The time between rounds of renewals. */
  get interval(): number {
    return Math.min(this.ttlMs / 3, this.window / 2);
  }

  /**
   * The time left to renew: until the deadline, or else until the expiry, because a renewal can
   * still resume the lease. After the expiry, a full window.
   */
  left(end: number, now: number): number {
    if (this.deadline(end) > now) {
      return this.deadline(end) - now;
    }
    return end > now ? end - now : this.window;
  }

  /**
   * How long a renewal may go without a response before another is sent. Waiting for each response
   * would limit the tolerable latency to half of the window.
   */
  get overlap(): number {
    return this.maxInterval / 2;
  }

  /** The interval with the most jitter. */
  get maxInterval(): number {
    return this.interval + this.interval / 10;
  }

  /** The delay after a failed renewal. Unlike a backoff, it shrinks as the deadline approaches. */
  retryDelay(left: number): number {
    const shortest = Math.min(minRetryMs, this.window / 32); // less for a very short TTL
    return Math.max(Math.min(left / 8, maxRetryMs), shortest);
  }

  /** How long an attempt to free a key that expires in `leftMs` keeps the process alive. */
  releaseTimeoutMs(leftMs: number): number {
    return Math.ceil(Math.min(Math.max(leftMs, releaseGraceMs), maxReleaseMs));
  }
}
