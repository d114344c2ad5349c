import type { SessionResult } from './types.js';

/**
 * Detachments decides when a renewal of a session may extend its leases.
 *
 * A lease can leave the session at any time, for example when it is evicted. The cluster numbers
 * these "detachments", and each renewal returns a page of their keys. A renewal does not extend a
 * detached lease, so its new end is safe to use only once every lease that had left by then is
 * known. docs/reference/write-a-client.md has examples.
 */
export class Detachments {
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
   * Returns the keys that no earlier page had. For example, with 5 detachments processed, a page
   * [a, b] after 4 acknowledged ones holds numbers 5 and 6, so only b is new.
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
