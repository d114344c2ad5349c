// The rules of a holder's time, in milliseconds on its own clock. They are those of the Go package
// holder: see deadline.go there.

/** Timing has the durations of a holder's leases. Invariant: 0 < marginMs < ttlMs. */
export class Timing {
  constructor(readonly ttlMs: number, readonly marginMs: number) {}

  /** When the holder of a lease that may end at `end` has to stop. */
  deadline(end: number): number { return end - this.marginMs; }

  /** How long a renewal lets the holder work, and so the timeout of its request. */
  get window(): number { return this.ttlMs - this.marginMs; }

  /** The time between rounds of renewals. */
  get interval(): number { return Math.min(this.ttlMs / 3, this.window / 2); }

  /**
   * How much time there is to save a lease: until its deadline; after that until its end, since a
   * renewal can still resume it; and after its end a whole window, since there is no hurry.
   */
  left(end: number, now: number): number {
    if (this.deadline(end) > now) {
      return this.deadline(end) - now;
    }
    return end > now ? end - now : this.window;
  }

  /** The time from a renewal without a response to the next. Waiting would limit the tolerable latency to half of the window. */
  get overlap(): number { return this.maxInterval / 2; }

  /** The interval with the most jitter. */
  get maxInterval(): number { return this.interval + this.interval / 10; }

  /** The shortest pause after a failed bulk request. */
  get bulkPause(): number { return Math.min(this.interval / 8, 1000); }

  /** The time between a renewal that failed and the next. */
  pause(left: number): number { return Math.max(Math.min(left / 8, 1000), Math.min(20, this.window / 32)); }

  /** How long to try to release a lease: as long as something is left of it, and at least once. */
  release(end: number, now: number): number { return Math.ceil(Math.max(end - now, Math.min(this.window / 3, 1000))); }
}
