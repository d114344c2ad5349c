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
   * How much time is left to save a lease, for `retryDelay`. That is the time until its deadline
   * or, after that, until its `end`, because a renewal can still resume it. After the end nothing
   * is urgent, so the result is a full `window`.
   */
  left(end: number, now: number): number {
    if (this.deadline(end) > now) {
      return this.deadline(end) - now;
    }
    return end > now ? end - now : this.window;
  }

  /**
   * How long a renewal may go without a response before another is sent. Without that, two round
   * trips would have to fit into the window: with a latency of 5 s, the second renewal would return
   * at 10 s, after the deadline of 8 s.
   */
  get overlap(): number {
    return this.maxInterval / 2;
  }

  /** The longest time between rounds of renewals: `interval` plus 10% of jitter. */
  get maxInterval(): number {
    return this.interval + this.interval / 10;
  }

  /** The delay after a failed renewal. Unlike a backoff, it shrinks as the deadline approaches. */
  retryDelay(left: number): number {
    const shortest = Math.min(minRetryMs, this.window / 32); // less for a very short TTL
    return Math.max(Math.min(left / 8, maxRetryMs), shortest);
  }

  /**
   * How long to try to release a lease that expires in `leftMs`. It is capped, because a pending
   * release keeps the process alive.
   */
  releaseTimeoutMs(leftMs: number): number {
    return Math.ceil(Math.min(Math.max(leftMs, releaseGraceMs), maxReleaseMs));
  }
}
