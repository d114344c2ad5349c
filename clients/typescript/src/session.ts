import type { Client } from './client.js';
import { Detachments } from './detachments.js';
import { LeaseError } from './errors.js';
import type { Grant, GrantSession } from './grant.js';
import { PendingReleases, type ReleaseBatch } from './pendingreleases.js';
import type { Report } from './renewall.js';
import { Renewals } from './renewals.js';
import type { Timing } from './timing.js';
import { recovery, type SessionResult } from './types.js';

/** A session's view of its holder. */
export interface SessionHost {
  readonly client: Client;
  readonly timing: Timing;
  readonly report: Report;
  /** Called when a renewal has ended. The `detached` leases now need renewals of their own. */
  changed(detached: Grant[]): void;
}

interface SentRenewal {
  /** Counts the session's renewals, whose responses can arrive in any order. */
  number: number;
  /** The releases that the request has included. */
  releases: ReleaseBatch;
  signal: AbortSignal;
}

/**
 * Session extends all attached leases with one renewal. They read their end from the session, so a
 * timely renewal takes the same work for any number of leases. The Renewer opens the session, and
 * decides when to call `renew`.
 *
 * The cluster can "detach" a lease from the session, for example to evict it. The session no longer
 * extends that lease, so the holder must learn of each detachment before it uses a new end. The
 * responses to renewals list the detached keys, a page at a time. With a TTL of 10 s:
 *
 *     0 s  A renewal succeeds. The session, and its leases a and b, end at 10 s.
 *     2 s  An operator evicts b, and the cluster detaches it.
 *     3 s  The next renewal lists b. First b leaves the session, and keeps its end of 10 s. Only
 *          then does the end of the session, and so of a, move to 13 s.
 */
export class Session implements GrantSession {
  readonly id: bigint;
  /** Tracks the outcomes of renewals, and when the next one is due. */
  readonly renewals: Renewals;
  readonly #host: SessionHost;
  readonly #owner: string;
  readonly #clusterId: string;
  /**
   * The local state of the leases that are or may be attached, by key. A fenced lease can share its
   * key with a later grant.
   */
  readonly #members = new Map<string, Grant[]>();
  readonly #releases = new PendingReleases();
  /** Tracks which of the cluster's detachments have been processed here. */
  readonly #detachments = new Detachments();
  #end: number;
  #lost = false;

  constructor(host: SessionHost, opened: SessionResult) {
    this.id = opened.session;
    this.renewals = new Renewals(host.timing, opened.sentAt);
    this.#host = host;
    this.#owner = opened.owner;
    this.#clusterId = host.client.clusterId;
    this.#end = host.timing.end(opened);
  }

  /** The earliest time at which the cluster may expire the session. */
  get end(): number {
    return this.#end;
  }

  /** When the work must stop: a safety margin before the end. */
  get deadline(): number {
    return this.#host.timing.deadline(this.#end);
  }

  get empty(): boolean {
    return this.#members.size === 0;
  }

  get members(): Grant[] {
    return [...this.#members.values()].flat();
  }

  /** Whether more leases can be attached. */
  get acceptsLeases(): boolean {
    return !this.#lostOrClusterChanged && this.#host.client.clock() < this.#end;
  }

  /**
   * Whether to replace the session. One with members is kept even past its end: the cluster clock
   * pauses in an outage, so a renewal may still succeed and resume the leases.
   */
  get needsReplacement(): boolean {
    return this.empty ? !this.acceptsLeases : this.#lostOrClusterChanged;
  }

  add(grant: Grant): void {
    this.#members.set(grant.key, [...this.#othersWithSameKey(grant), grant]);
  }

  /**
   * Removes a lease that has ended locally, and adds its release to the next renewal. Otherwise the
   * session would keep the key if the lease's own release request were lost.
   */
  giveUp(grant: Grant): void {
    const others = this.#othersWithSameKey(grant);
    if (others.length > 0) {
      this.#members.set(grant.key, others);
    } else {
      this.#members.delete(grant.key);
    }
    this.#releases.add(grant);
  }

  /** Renews the session. If more releases or detachments remain, another renewal follows. */
  async renew(signal: AbortSignal, { inRound } = { inRound: false }): Promise<void> {
    const { client, timing } = this.#host;
    const isExtra = !inRound && this.renewals.unconfirmed;
    const number = this.renewals.start(client.clock());
    const releases = this.#releases.nextBatch();
    const outcome = await client
      .renewSession({
        session: this.id,
        owner: this.#owner,
        acknowledged: this.#detachments.processed, // the cluster need not list these again
        releases: releases.grants.map((grant) => grant.releaseRequest),
        timeoutMs: Math.ceil(timing.window),
        signal,
        [recovery]: isExtra,
        onDelay: (error) => this.#reportError(number, error),
      })
      .catch((error: LeaseError) => error);

    if (this.#showsLoss(outcome)) {
      this.#lost = true;
    }
    if (this.#lostOrClusterChanged) {
      this.#host.changed([]);
    } else if (outcome instanceof LeaseError) {
      this.#planRetry(number);
      this.#host.changed([]);
      this.#reportError(number, outcome);
    } else {
      this.#onRenewed({ number, releases, signal }, outcome);
    }
  }

  #onRenewed({ number, releases, signal }: SentRenewal, result: SessionResult): void {
    this.#releases.confirm(releases);
    const processedBefore = this.#detachments.processed;
    const detached = this.#detachAndExtend(result);
    this.renewals.succeeded(number, result.sentAt);

    // If detachments remain, fetch them at once, unless this response had no new ones.
    const madeProgress = this.#detachments.processed > processedBefore;
    const fetchNextPage = this.#detachments.incomplete && madeProgress;
    const renewAgainNow = releases.hasMore || fetchNextPage;
    if (renewAgainNow && !signal.aborted) {
      void this.renew(signal);
    } else if (this.#detachments.incomplete) {
      this.#planRetry(number);
    }
    this.#host.changed(detached);
  }

  /** Plans another renewal soon, because this one has not extended the session. */
  #planRetry(number: number): void {
    this.renewals.scheduleRetry(number, { end: this.#end, now: this.#host.client.clock() });
  }

  /** Reports whether a renewal shows that the session can no longer be used. */
  #showsLoss(outcome: SessionResult | LeaseError): boolean {
    if (outcome instanceof LeaseError) {
      return outcome.reason === 'SESSION_LOST';
    }
    // Suppose that this process has seen 3 detachments, but the cluster says that 5 have been
    // acknowledged. Another process must have renewed the session. The cluster has discarded the
    // keys of all 5, so there is no way to learn which leases have left.
    return outcome.acknowledged > this.#detachments.processed;
  }

  /** Whether the session is lost, or its cluster was rolled back or replaced. */
  get #lostOrClusterChanged(): boolean {
    const { clusterId, rolledBack } = this.#host.client;
    return this.#lost || rolledBack.aborted || clusterId !== this.#clusterId;
  }

  /** Returns the other members with the same key. */
  #othersWithSameKey(grant: Grant): Grant[] {
    return this.#members.get(grant.key)?.filter((other) => other !== grant) ?? [];
  }

  /**
   * Detaches the leases that have left the session, and only then extends the others. Returns the
   * detached ones. docs/spec/session.pml has a model of this.
   */
  #detachAndExtend(result: SessionResult): Grant[] {
    const keys = this.#detachments.takeNewKeys(result);
    const detached = keys.flatMap((key) => this.#members.get(key) ?? []);
    detached.forEach((grant) => grant.detach());

    // A renewal's end is safe to use only when all detachments up to that renewal are processed. So
    // this renewal's end may have to wait for further pages, and an earlier one may be safe by now.
    const safeEnds = this.#detachments.takeSafeEnds(result, this.#host.timing.end(result));
    safeEnds.forEach((end) => this.#extend(end));
    return detached;
  }

  #extend(end: number): void {
    // If the event loop was blocked, the deadline may have passed without the timer firing. Fence
    // the leases before resuming them, so that their work sees the gap in ownership.
    const missedDeadline = this.#host.client.clock() >= this.deadline;
    const overdue = missedDeadline ? this.members : [];
    overdue.forEach((grant) => grant.refreshFence());
    this.#end = Math.max(this.#end, end);
    overdue.forEach((grant) => grant.afterRenewal());
  }

  /** Reports the error or delay of a renewal for all attached leases. */
  #reportError(number: number, error: LeaseError): void {
    if (this.#lostOrClusterChanged) {
      return;
    }
    const isCurrent = this.renewals.recordFailure(number, error); // no later renewal has succeeded
    if (isCurrent) {
      const attached = this.members.filter((grant) => grant.attached);
      attached.forEach((grant) => grant.afterRenewal());
      this.#host.report(error, attached);
    }
  }
}
