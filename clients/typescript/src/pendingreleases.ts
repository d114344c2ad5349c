import { batches } from './batch.js';
import type { Grant } from './grant.js';

export interface ReleaseBatch {
  grants: Grant[];
  /** Further releases did not fit. */
  hasMore: boolean;
}

/**
 * PendingReleases has the leases of a session that the holder has given up, but whose release the
 * cluster has not confirmed.
 *
 * If a release request were lost, the session would keep extending the lease, and nobody else could
 * get the key. So each renewal of the session also includes these releases, until one succeeds.
 */
export class PendingReleases {
  readonly #givenUp = new Set<Grant>();

  add(grant: Grant): void {
    this.#givenUp.add(grant);
  }

  /** Returns the releases for one renewal. They stay pending until `confirm`. */
  nextBatch(): ReleaseBatch {
    const [grants = [], secondBatch] = batches(this.#unreleased());
    // A Set keeps insertion order. Move this batch to its end, so that the next renewal includes
    // the remaining releases even if the response to this one is lost.
    for (const grant of grants) {
      this.#givenUp.delete(grant);
      this.#givenUp.add(grant);
    }
    return { grants, hasMore: secondBatch !== undefined };
  }

  /** Removes the releases of a renewal that has succeeded. */
  confirm(batch: ReleaseBatch): void {
    batch.grants.forEach((grant) => this.#givenUp.delete(grant));
  }

  /**
   * Yields the leases to release now. A lease that is not `renewable` is dropped, because the
   * session can no longer extend it. One that is not `releasable` is skipped for now, because an
   * earlier call on it must finish first.
   */
  *#unreleased(): Generator<Grant> {
    for (const grant of this.#givenUp) {
      if (!grant.renewable) {
        this.#givenUp.delete(grant);
      } else if (grant.releasable) {
        yield grant;
      }
    }
  }
}
