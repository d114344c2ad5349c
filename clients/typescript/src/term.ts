import type { Renewals } from './renewals.js';

/** A session, as far as it extends a lease. */
export interface SessionTerm {
  readonly renewals: Renewals;
  /** The earliest time at which the cluster may expire the session. It never decreases. */
  readonly end: number;
}

/**
 * Term is how long a lease lasts. Its own renewals extend it. A renewal can also "attach" it to a
 * session, which then extends it until the cluster "detaches" it, for example to evict it.
 */
export class Term {
  readonly #ownRenewals: Renewals;
  #ownEnd: number;
  /** The session that is known to extend the lease. */
  #session: SessionTerm | undefined;
  /**
   * The number of the last renewal that began before the latest detachment. It resolves this race:
   *
   * 1. Renewal 5 attaches the lease, but its response is delayed.
   * 2. The session reports that the cluster has detached the lease. This field becomes 5.
   * 3. The response to renewal 5 arrives and says "attached", which is no longer true.
   *
   * Only renewal 6 or a later one can attach the lease again.
   */
  #lastRenewalBeforeDetach = 0;

  constructor(end: number, ownRenewals: Renewals) {
    this.#ownEnd = end;
    this.#ownRenewals = ownRenewals;
  }

  /** The earliest time at which the cluster may expire the lease. It never decreases. */
  get end(): number {
    return Math.max(this.#ownEnd, this.#session?.end ?? -Infinity);
  }

  get attached(): boolean {
    return this.#session !== undefined;
  }

  /** The renewals on which the lease depends: its session's, or else its own. */
  get renewals(): Renewals {
    return this.#session?.renewals ?? this.#ownRenewals;
  }

  extend(end: number): void {
    this.#ownEnd = Math.max(this.#ownEnd, end);
  }

  /** Relies on `session`, unless the renewal that has confirmed it may predate a detachment. */
  attach(session: SessionTerm, renewalNumber: number): void {
    if (renewalNumber > this.#lastRenewalBeforeDetach) {
      this.#session = session;
    }
  }

  /** Keeps the time that the session has provided so far, and takes no more. */
  detach(): void {
    this.#ownEnd = this.end;
    this.#session = undefined;
    this.#lastRenewalBeforeDetach = this.#ownRenewals.started;
  }
}
