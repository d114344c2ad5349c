// The retry policy of calls, waits, watches and renewals. It follows the Go client: see
// docs/internals/client-retries.md.
//
// A hedge is an extra attempt that is sent while a slow one is still open. The hedge delay is how
// long the client waits before it sends one.

/** With less time left, an attempt would probably be sent but canceled before its response. */
export const minAttemptMs = 50;
/** The minimum hedge delay of polls: acquires that the leader keeps open while the key is held. */
export const pollHedgeMs = 1000;
/**
 * The minimum hedge delay of session renewals. The leader delays those by up to 400 ms, to commit
 * many in one log entry, so an earlier hedge would be wasted.
 */
export const lingerHedgeMs = 500;
const minHedgeMs = 100;
/** Applies before the first response, and leaves time to connect. */
const firstHedgeMs = 250;
const maxHedgeMs = 5000;

/** Returns the retry delay that the server requested, or 0. Jitter adds up to half. */
export function requestedDelay(error: { retryAfterMs: number }): number {
  return error.retryAfterMs * (1 + Math.random() / 2);
}

/** HedgePolicy decides when a client sends a further attempt while one is open. */
export class HedgePolicy {
  /** Moving averages of the latency and its variation, as for TCP's timeout (RFC 6298). */
  #latency = 0;
  #deviation = 0;
  #measured = false;

  /** Records the latency of an attempt that was served. */
  observe(ms: number): void {
    this.#measured = true;
    this.#deviation += (Math.abs(ms - this.#latency) - this.#deviation) / 4;
    this.#latency += (ms - this.#latency) / 8;
  }

  get latency(): number {
    return this.#latency;
  }

  /** Returns the hedge delay, such as 200 ms for latencies of 120 ± 20 ms. */
  delay(limitMs = Infinity, minMs = minHedgeMs): number {
    const usual = this.#measured ? this.#latency + 4 * this.#deviation : firstHedgeMs;
    return Math.min(Math.max(usual, minMs), maxHedgeMs, Math.max(minAttemptMs, limitMs));
  }
}
