// The retry policy of calls, waits, watches and renewals. It follows the Go client: see
// docs/internals/client-retries.md.
//
// A hedge is an extra attempt that is sent while a slow one is still open. The hedge delay is how
// long the client waits before it sends one.

const initialBackoffMs = 5;
const maxBackoffMs = 500;
const backoffGrowth = 1.2;

/** An attempt with less time than this would only make the outcome unknown. */
export const minAttemptMs = 50;
/** The minimum hedge delay of polls. */
export const pollHedgeMs = 1000;
/**
 * The minimum hedge delay of session renewals, which wait for up to half of it to share a log
 * entry.
 */
export const lingerHedgeMs = 500;
const minHedgeMs = 100;
/** Applies before the first response, and leaves time to connect. */
const firstHedgeMs = 250;
const maxHedgeMs = 5000;

// The hedge budget is a token bucket. It also refills with time, because a client whose node is
// dead has no successes.
const hedgeBurst = 10;
const hedgesPerCall = 0.1;
const hedgesPerSecond = 1;

/**
 * Returns the jittered delay before retry `n`, from 0. It grows slowly, so that it adds little to
 * an outage.
 */
export function backoff(n: number): number {
  const delayMs = Math.min(maxBackoffMs, initialBackoffMs * backoffGrowth ** n);
  return (delayMs * (1 + Math.random())) / 2;
}

/** Returns the retry delay that the server requested, or 0. Jitter adds up to half. */
export function requestedDelay(error: { retryAfterMs: number }): number {
  return error.retryAfterMs * (1 + Math.random() / 2);
}

/** HedgePolicy decides when a client sends a further attempt while one is open. */
export class HedgePolicy {
  /** Smoothed as in RFC 6298. */
  #latency = 0;
  #deviation = 0;
  #measured = false;
  /** Tokens missing from the bucket. */
  #spent = 0;
  #refilledAt = 0;

  /** Records the latency of an attempt that was served. */
  observe(ms: number): void {
    this.#measured = true;
    this.#deviation += (Math.abs(ms - this.#latency) - this.#deviation) / 4;
    this.#latency += (ms - this.#latency) / 8;
    this.#spent = Math.max(0, this.#spent - hedgesPerCall);
  }

  /**
   * Returns after how long an attempt is overdue. It leaves most of `leftMs` for further attempts.
   */
  delay(leftMs = Infinity, minMs = minHedgeMs): number {
    const usual = this.#measured ? this.#latency + 4 * this.#deviation : firstHedgeMs;
    return Math.min(Math.max(usual, minMs), maxHedgeMs, Math.max(minAttemptMs, leftMs / 3));
  }

  /** Takes tokens for a hedge, and reports whether there were enough. */
  spend(tokens = 1): boolean {
    const now = performance.now();
    const elapsedSeconds = (now - this.#refilledAt) / 1000;
    this.#spent = Math.max(0, this.#spent - elapsedSeconds * hedgesPerSecond);
    this.#refilledAt = now;
    if (this.#spent + tokens > hedgeBurst) {
      return false;
    }
    this.#spent += tokens;
    return true;
  }

  /** Returns the token of an attempt that turned out not to be a duplicate. */
  refund(): void {
    this.#spent = Math.max(0, this.#spent - 1);
  }
}
