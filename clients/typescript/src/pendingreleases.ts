import { batches } from './batch.js';
import type { Grant } from './grant.js';

export interface ReleaseBatch {
  grants: Grant[];
  /** Further releases did not fit. */
  hasMore: boolean;
}

/**
 * PendingReleases has the leases of a session that the holder has given up. Each renewal of the
 * session carries their releases, because it would otherwise keep a key whose release was lost.
 */
export class PendingReleases {
  readonly #givenUp = new Set<Grant>();

  add(grant: Grant): void {
    this.#givenUp.add(grant);
  }

  /** Returns the releases for one renewal. They stay pending until `confirm`. */
  nextBatch(): ReleaseBatch {
    const [grants = [], more] = batches(this.#unreleased());
    // Move them to the end of the line, so that the others go next even if the response is lost.
    for (const grant of grants) {
      this.#givenUp.delete(grant);
      this.#givenUp.add(grant);
    }
    return { grants, hasMore: more !== undefined };
  }

  confirm(batch: ReleaseBatch): void {
    batch.grants.forEach((grant) => this.#givenUp.delete(grant));
  }

  /** Yields the leases that can be released now, and drops those that the cluster cannot extend. */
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
