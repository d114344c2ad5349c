// The Renewer opens a Session and decides when to call `renew`. A Grant is the local state of a
// lease. The "end" of a lease or session is the earliest time at which the cluster may expire it.
// Its "deadline", when the work must stop, is a safety margin before that.

import { batches } from './batch.js';
import type { Client } from './client.js';
import { LeaseError } from './errors.js';
import type { Grant, GrantSession, Report } from './grant.js';
import { Renewals } from './renewals.js';
import type { Timing } from './timing.js';
import type { SessionResult } from './types.js';

/** A session's view of its holder. */
export interface SessionHost {
  readonly client: Client;
  readonly timing: Timing;
  readonly report: Report;
  /** Called when a renewal has ended. The `detached` leases now need renewals of their own. */
  changed(detached: Grant[]): void;
}

/**
 * Session extends all attached leases with one renewal. They read their end from it, so a timely
 * renewal takes the same work for any number of leases.
 *
 * A lease can leave the session at any time, for example when it is evicted. The cluster numbers
 * these "detachments", and each renewal returns a page of their keys. A renewal does not extend a
 * detached lease, so `#end` may be raised only once every lease that had left by that renewal is
 * known. docs/reference/write-a-client.md has examples.
 */
export class Session implements GrantSession {
  readonly id: bigint;
  readonly renewals: Renewals;
  readonly #host: SessionHost;
  readonly #owner: string;
  readonly #clusterId: string;
  /**
   * The leases that are or may be attached, by key. A fenced lease can share its key with a later
   * grant.
   */
  readonly #members = new Map<string, Grant[]>();
  /**
   * Former members. Each renewal of the session carries their releases, because the session would
   * otherwise keep a key whose release was lost.
   */
  readonly #givenUp = new Set<Grant>();
  #end: number;
  /**
   * How many detachments have been applied. A renewal that counts 7 cannot raise `#end` until this
   * is at least 7.
   */
  #processedDetachments = 0n;
  /**
   * The end from a renewal whose detachments are not all processed yet. The oldest such renewal is
   * retained, so that a stream of new detachments cannot postpone it forever.
   */
  #deferredExtension: { detachments: bigint; end: number } | undefined;
  #lost = false;

  constructor(host: SessionHost, opened: SessionResult) {
    this.id = opened.session;
    this.renewals = new Renewals(host.timing, opened.sentAt);
    this.#host = host;
    this.#owner = opened.owner;
    this.#clusterId = host.client.clusterId;
    this.#end = host.timing.end(opened);
  }

  get end(): number {
    return this.#end;
  }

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
  get usable(): boolean {
    return !this.#lostOrClusterChanged && this.#host.client.clock() < this.#end;
  }

  /**
   * Whether to replace the session. One with members is kept even past its end: the cluster clock
   * pauses in an outage, so a renewal may still succeed and resume the leases.
   */
  get over(): boolean {
    return this.empty ? !this.usable : this.#lostOrClusterChanged;
  }

  add(grant: Grant): void {
    this.#members.set(grant.key, [...this.#othersWithSameKey(grant), grant]);
  }

  giveUp(grant: Grant): void {
    const others = this.#othersWithSameKey(grant);
    if (others.length > 0) {
      this.#members.set(grant.key, others);
    } else {
      this.#members.delete(grant.key);
    }
    this.#givenUp.add(grant);
  }

  /** Renews the session, and again at once if its releases or detachments did not fit. */
  async renew(signal: AbortSignal): Promise<void> {
    const { client, timing } = this.#host;
    const number = this.renewals.start(client.clock());

    // The renewal carries one batch of releases. Those move to the end of the line, so that the
    // others go next even if this response is lost.
    const [carried = [], moreReleases] = batches(this.#unreleased());
    for (const grant of carried) {
      this.#givenUp.delete(grant);
      this.#givenUp.add(grant);
    }

    const outcome = await client
      .renewSession({
        session: this.id,
        owner: this.#owner,
        acknowledged: this.#processedDetachments,
        releases: carried.map((grant) => grant.releaseRequest),
        timeoutMs: Math.ceil(timing.window),
        signal,
        onDelay: (error) => this.#reportError(number, error),
      })
      .catch((error: LeaseError) => error);

    if (this.#showsLoss(outcome)) {
      this.#lost = true;
    }
    if (this.#lostOrClusterChanged) {
      this.#host.changed([]);
      return;
    }
    if (outcome instanceof LeaseError) {
      this.renewals.failed(number, { end: this.#end, now: client.clock() });
      this.#host.changed([]);
      this.#reportError(number, outcome);
      return;
    }

    carried.forEach((grant) => this.#givenUp.delete(grant));
    const processedBefore = this.#processedDetachments;
    const detached = this.#applyRenewal(number, outcome);
    const fetchNextPage = this.#deferredExtension && this.#processedDetachments > processedBefore;
    if (!signal.aborted && (moreReleases || fetchNextPage)) {
      void this.renew(signal);
    } else if (this.#deferredExtension) {
      // Detachments are still missing. Try again after a delay, as after a failure.
      this.renewals.failed(number, { end: this.#end, now: client.clock() });
    }
    this.#host.changed(detached);
  }

  #showsLoss(outcome: SessionResult | LeaseError): boolean {
    if (outcome instanceof LeaseError) {
      return outcome.reason === 'SESSION_LOST';
    }
    // A renewal acknowledges the detachments processed so far, and the cluster then drops them. If
    // it has dropped more than this process has seen, another process has renewed the session, and
    // there is no way to learn which leases have left.
    return outcome.acknowledged > this.#processedDetachments;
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

  /** Yields the former members that can be released now, and drops those that need no release. */
  *#unreleased(): Generator<Grant> {
    for (const grant of this.#givenUp) {
      if (!grant.renewable) {
        this.#givenUp.delete(grant);
      } else if (grant.releasable) {
        yield grant;
      }
    }
  }

  /**
   * Processes a renewal's detachments, and only then extends the other leases. Returns the detached
   * ones. docs/spec/session.pml has a model of this.
   */
  #applyRenewal(number: number, result: SessionResult): Grant[] {
    // For example, 5 detachments are processed, and the result has acknowledged = 4, detached = [a,
    // b] and detachments = 7. Its page holds numbers 5 and 6, so only b is new. Number 7 could be
    // any lease, so the new end is deferred until a later result has named it.
    const alreadyProcessed = Number(this.#processedDetachments - result.acknowledged);
    const keys = result.detached.slice(alreadyProcessed);
    const detached = keys.flatMap((key) => this.#members.get(key) ?? []);
    detached.forEach((grant) => grant.detach());
    this.#processedDetachments += BigInt(keys.length);

    if (
      this.#deferredExtension &&
      this.#deferredExtension.detachments <= this.#processedDetachments
    ) {
      this.#extend(this.#deferredExtension.end);
      this.#deferredExtension = undefined;
    }

    const end = this.#host.timing.end(result);
    if (result.detachments <= this.#processedDetachments) {
      this.#extend(end);
    } else {
      this.#deferredExtension ??= { detachments: result.detachments, end };
    }
    this.renewals.succeeded(number, result.sentAt);
    return detached;
  }

  #extend(end: number): void {
    // If the event loop was blocked, the deadline may have passed without the timer firing. Fence
    // the leases before resuming them, so that their work sees the gap in ownership.
    const overdue = this.#host.client.clock() >= this.deadline ? this.members : [];
    overdue.forEach((grant) => grant.refreshFence());
    this.#end = Math.max(this.#end, end);
    overdue.forEach((grant) => grant.resumeIfExtended());
  }

  /** Reports the error or delay of a renewal for all attached leases. */
  #reportError(number: number, error: LeaseError): void {
    if (this.#lostOrClusterChanged) {
      return;
    }
    const recorded = this.renewals.note(number, error);
    if (recorded) {
      const attached = this.members.filter((grant) => grant.attached);
      attached.forEach((grant) => grant.resumeIfExtended());
      this.#host.report(error, attached);
    }
  }
}
