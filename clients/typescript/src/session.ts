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
  /** A renewal has ended. The `detached` leases need their own now. */
  changed(detached: Grant[]): void;
}

/** Session extends all attached leases with one renewal. While renewals succeed in time, it visits no lease. */
export class Session implements GrantSession {
  readonly id: bigint;
  readonly renewals: Renewals;
  readonly #host: SessionHost;
  readonly #owner: string;
  readonly #clusterId: string;
  /** The leases that are or may be attached, by key. A fenced lease can share its key with a later grant. */
  readonly #members = new Map<string, Grant[]>();
  /** Former members, which each renewal would extend unless it released them. */
  readonly #givenUp = new Set<Grant>();
  #end: number;
  /** The number of detachments processed. Invariant: it includes those of every result that has raised `#end`. */
  #processed = 0n;
  /** An end that applies once that many detachments are processed. The oldest is retained, so that new ones cannot postpone it. */
  #deferred: { detachments: bigint; end: number } | undefined;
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
    return !this.#gone && this.#host.client.clock() < this.#end;
  }

  /** Whether to replace the session. One that seems expired may still resume its leases. */
  get over(): boolean {
    return this.empty ? !this.usable : this.#gone;
  }

  add(grant: Grant): void {
    this.#members.set(grant.key, [...this.#others(grant), grant]);
  }

  giveUp(grant: Grant): void {
    const others = this.#others(grant);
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
    const [carried = [], more] = batches(this.#unreleased());
    for (const grant of carried) {
      // the others go next, even if this response is lost
      this.#givenUp.delete(grant);
      this.#givenUp.add(grant);
    }
    const outcome = await client
      .renewSession({
        session: this.id,
        owner: this.#owner,
        acknowledged: this.#processed,
        releases: carried.map((grant) => grant.releaseRequest),
        timeoutMs: Math.ceil(timing.window),
        signal,
        onDelay: (error) => this.#note(number, error),
      })
      .catch((error: LeaseError) => error);
    // If another process has acknowledged detachments, any lease may be detached.
    this.#lost ||=
      outcome instanceof LeaseError
        ? outcome.reason === 'SESSION_LOST'
        : outcome.acknowledged > this.#processed;
    if (this.#gone) {
      this.#host.changed([]);
    } else if (outcome instanceof LeaseError) {
      this.renewals.failed(number, { end: this.#end, now: client.clock() });
      this.#host.changed([]);
      this.#note(number, outcome);
    } else {
      carried.forEach((grant) => this.#givenUp.delete(grant));
      const processed = this.#processed;
      const detached = this.#renewed(number, outcome);
      if (!signal.aborted && (more || (this.#deferred && this.#processed > processed))) {
        void this.renew(signal);
      } else if (this.#deferred) {
        this.renewals.failed(number, { end: this.#end, now: client.clock() });
      }
      this.#host.changed(detached);
    }
  }

  get #gone(): boolean {
    const { clusterId, rolledBack } = this.#host.client;
    return this.#lost || rolledBack.aborted || clusterId !== this.#clusterId;
  }

  #others(grant: Grant): Grant[] {
    return this.#members.get(grant.key)?.filter((other) => other !== grant) ?? [];
  }

  *#unreleased(): Generator<Grant> {
    for (const grant of this.#givenUp) {
      if (!grant.renewable) {
        this.#givenUp.delete(grant);
      } else if (grant.releasable) {
        yield grant;
      }
    }
  }

  /** Detaches and returns the leases that are new in the page, and only then extends the others: see docs/spec/session.pml. */
  #renewed(number: number, result: SessionResult): Grant[] {
    const keys = result.detached.slice(Number(this.#processed - result.acknowledged));
    const detached = keys.flatMap((key) => this.#members.get(key) ?? []);
    detached.forEach((grant) => grant.detach());
    this.#processed += BigInt(keys.length);
    if (this.#deferred && this.#deferred.detachments <= this.#processed) {
      this.#extend(this.#deferred.end);
      this.#deferred = undefined;
    }
    const end = this.#host.timing.end(result);
    if (result.detachments <= this.#processed) {
      this.#extend(end);
    } else {
      this.#deferred ??= { detachments: result.detachments, end };
    }
    this.renewals.succeeded(number, result.sentAt);
    return detached;
  }

  #extend(end: number): void {
    // A blocked event loop delays the timer. Listeners must still see the gap in ownership.
    const overdue = this.#host.client.clock() >= this.deadline ? this.members : [];
    overdue.forEach((grant) => grant.fence());
    this.#end = Math.max(this.#end, end);
    overdue.forEach((grant) => grant.review());
  }

  #note(number: number, error: LeaseError): void {
    if (!this.#gone && this.renewals.note(number, error)) {
      const attached = this.members.filter((grant) => grant.attached);
      attached.forEach((grant) => grant.review());
      this.#host.report(error, attached);
    }
  }
}
