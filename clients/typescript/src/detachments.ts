import type { SessionResult } from './types.js';

/**
 * Detachments decides when a renewal of a session may extend the session's leases.
 *
 * A lease can leave its session at any time, for example when it is evicted. The session then no
 * longer extends it. The cluster numbers these "detachments", and the response to each renewal has
 * their total and a page of their keys.
 *
 * A renewal gives the session a new "end", or expiry time. That end is safe to use only when the
 * holder knows all the leases that had left by then. For example:
 *
 *     response 1  15,000 detachments, with keys 1 to 10,000. Its end is deferred.
 *     response 2  15,000 detachments, with the other 5,000 keys. Both ends are now safe.
 */
export class Detachments {
  /** How many detached keys `takeNewKeys` has returned. The next renewal acknowledges them. */
  #processed = 0n;
  /**
   * The end from a renewal whose detachments are not all processed yet. The oldest such renewal is
   * retained, so that a stream of new detachments cannot postpone it forever.
   */
  #deferred: { detachments: bigint; end: number } | undefined;

  get processed(): bigint {
    return this.#processed;
  }

  /** Whether an end is waiting for further pages. */
  get incomplete(): boolean {
    return this.#deferred !== undefined;
  }

  /**
   * Returns the detached keys that no earlier page had. A page begins after the detachments that
   * its request has acknowledged, so pages can overlap. If 4 were acknowledged, the page [a, b] has
   * numbers 5 and 6. If 5 are processed by now, only b is new.
   */
  takeNewKeys(result: SessionResult): string[] {
    const alreadyProcessed = Number(this.#processed - result.acknowledged);
    const keys = result.detached.slice(alreadyProcessed);
    this.#processed += BigInt(keys.length);
    return keys;
  }

  /** Returns the ends that are now safe: a deferred one, this renewal's `end`, both or neither. */
  takeSafeEnds({ detachments }: SessionResult, end: number): number[] {
    const safe = [];
    if (this.#deferred && this.#deferred.detachments <= this.#processed) {
      safe.push(this.#deferred.end);
      this.#deferred = undefined;
    }
    if (detachments <= this.#processed) {
      safe.push(end);
    } else {
      this.#deferred ??= { detachments, end };
    }
    return safe;
  }
}
