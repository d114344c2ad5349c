// A Grant is the local state of a lease. Its `fenceAt` is when its work must be told to stop, and
// its `renewalDueAt` is the latest time for its next renewal. A session is a cluster object
// whose renewal extends many leases at once. The cluster can detach a lease from it, for example to
// evict it. Times are milliseconds on the client's clock, and Infinity means never.

import { batches } from './batch.js';
import { isUnserved, type LeaseError } from './errors.js';
import { renewAll, type Grant, type GrantHost, type Report } from './grant.js';
import { configureTimer } from './limit.js';
import { Session } from './session.js';
import { maxSleepMs } from './timing.js';

/** Each open request needs a connection, and nodes limit the connections of a host. */
const maxOpenBatches = 32;

/**
 * Renewer renews a holder's leases, and fences them at their deadlines.
 *
 * A new lease is "standalone": it needs its own renewal. That renewal also attaches it to the
 * holder's session, after which renewing the session extends it. Once per interval there is a
 * "round", which renews the session and all standalone leases.
 *
 * One timer drives all of this, so start reading at `#tick`. For the schedule, see "Renewals" in
 * docs/internals/client-retries.md.
 */
export class Renewer {
  readonly #grants = new Set<Grant>();
  /** The leases that are not known to be attached. */
  readonly #standalone = new Set<Grant>();
  /** The standalone leases whose renewal is yet to be sent. */
  readonly #queued = new Set<Grant>();
  #openBatches = 0;
  #session: Session | undefined;
  /** The earliest time to open a session; Infinity while that is in progress. */
  #mayOpenSessionAt = -Infinity;
  /**
   * The time of the next round. It counts from the start of the last round. If it counted from the
   * response, all holders would renew at the same moment after an outage.
   */
  #nextRoundAt = Infinity;
  #cancelRequests = new AbortController();
  #timer: ReturnType<typeof setTimeout> | undefined;
  #nextTickAt = Infinity;
  #keepAlive = false;

  constructor(
    readonly host: GrantHost,
    readonly report: Report,
  ) {}

  get grants(): ReadonlySet<Grant> {
    return this.#grants;
  }

  /** Whether the leases keep a Node.js process alive between their renewals. */
  set keepAlive(keepAlive: boolean) {
    this.#keepAlive = keepAlive;
    configureTimer(this.#timer, { keepAlive });
  }

  /** Adds a lease. The first starts the rounds. */
  add(grant: Grant): void {
    if (this.#grants.size === 0 && !this.host.manual) {
      this.#planRound(grant.sentAt);
    }
    this.#grants.add(grant);
    this.#standalone.add(grant);
    this.#scheduleTick(Math.min(this.#nextRoundAt, this.#openSessionAt, this.#nextTickFor(grant)));
  }

  remove(grant: Grant): void {
    this.#standalone.delete(grant);
    this.#queued.delete(grant);
    const removed = this.#grants.delete(grant);
    if (removed && this.#grants.size === 0) {
      // Leave nothing running, so that the process can exit.
      clearTimeout(this.#timer);
      this.#nextTickAt = Infinity;
      this.#cancelRequests.abort('the holder has no leases');
      this.#cancelRequests = new AbortController();
    }
  }

  /** Updates the schedule after a lease's own renewal has ended. */
  update(grant: Grant): void {
    if (grant.attached) {
      this.#standalone.delete(grant);
      this.#queued.delete(grant);
    }
    if (this.#grants.has(grant)) {
      this.#scheduleTick(this.#nextTickFor(grant));
    }
  }

  #now(): number {
    return this.host.client.clock();
  }

  #planRound(from: number): void {
    const jitter = 0.9 + Math.random() / 5; // 10% either way
    this.#nextRoundAt = from + this.host.timing.interval * jitter;
  }

  /** Returns when a lease next needs the timer, to be fenced or renewed. */
  #nextTickFor(grant: Grant): number {
    return Math.min(grant.fenceAt, this.#queued.has(grant) ? Infinity : grant.renewalDueAt);
  }

  /**
   * When to open a session: once the oldest lease has been held for an eighth of the interval. A
   * lock that is released sooner needs none, and there is still time before the first round.
   */
  get #openSessionAt(): number {
    if (this.#session || this.host.manual) {
      return Infinity;
    }
    const [oldest] = this.#grants;
    if (!oldest) {
      return Infinity;
    }
    return Math.max(this.#mayOpenSessionAt, oldest.sentAt + this.host.timing.interval / 8);
  }

  /** Sets the timer to `at`, unless it fires earlier. */
  #scheduleTick(at: number): void {
    if (this.#grants.size > 0 && at < this.#nextTickAt) {
      clearTimeout(this.#timer);
      this.#nextTickAt = at;
      const delayMs = Math.min(maxSleepMs, Math.max(0, at - this.#now()));
      this.#timer = setTimeout(() => this.#tick(), Math.ceil(delayMs));
      configureTimer(this.#timer, { keepAlive: this.#keepAlive });
    }
  }

  /** Does everything that is due, and sets the timer. */
  #tick(): void {
    // If the session is lost or has expired unused, drop it. Its leases become standalone again.
    if (this.#session?.over) {
      const { members } = this.#session;
      this.#session = undefined;
      members.forEach((grant) => grant.detach());
      this.#queueDetached(members);
    }

    // No attached lease expires before the session, so until then only the others need a check.
    const deadline = this.#session?.deadline ?? Infinity;
    const now = this.#now(); // shared by all leases, because each reading is a system call
    const sessionOverdue = now >= deadline;
    const grantsToCheck = sessionOverdue ? this.#grants : this.#standalone;
    for (const grant of grantsToCheck) {
      if (now >= grant.fenceAt) {
        grant.refreshFence();
      }
    }

    this.#sendDueRequests(this.#now());

    let next = Math.min(
      this.#nextRoundAt,
      this.#openSessionAt,
      this.#activeSession?.renewals.dueAt ?? Infinity,
      sessionOverdue ? Infinity : deadline,
    );
    for (const grant of grantsToCheck) {
      next = Math.min(next, this.#nextTickFor(grant));
    }
    this.#nextTickAt = Infinity;
    this.#scheduleTick(next);
  }

  /** The session, if it needs renewals. One without leases is left to expire. */
  get #activeSession(): Session | undefined {
    return this.#session?.empty ? undefined : this.#session;
  }

  /** Starts the requests that are due. */
  #sendDueRequests(now: number): void {
    if (now >= this.#openSessionAt) {
      void this.#openSession(now);
    }

    const round = now >= this.#nextRoundAt;
    const notQueued = [...this.#standalone].filter((grant) => !this.#queued.has(grant));
    if (round) {
      this.#planRound(now);
      this.#queueRenewals(notQueued);
    } else if (notQueued.some(({ renewalDueAt }) => renewalDueAt <= now)) {
      // A renewal, such as a retry, is due before the next round. To save requests, send it
      // together with those that are due soon after it.
      const soon = Math.min(now + this.host.timing.interval / 8, this.#nextRoundAt);
      this.#queueRenewals(notQueued.filter(({ renewalDueAt }) => renewalDueAt < soon));
    }
    this.#sendBatches();

    const session = this.#activeSession;
    if (session && (round || now >= session.renewals.dueAt)) {
      void session.renew(this.#cancelRequests.signal);
    }
  }

  /**
   * Queues renewals for leases that have left the session. They go in key order, so that each batch
   * rewrites few pages of the cluster's database.
   */
  #queueDetached(grants: Grant[]): void {
    // The application may have released some of them, in a listener of a lease's `signal`.
    const live = grants.filter((grant) => this.#grants.has(grant));
    live.sort(byKey);
    this.#queueRenewals(live);
  }

  #queueRenewals(grants: Grant[]): void {
    for (const grant of grants) {
      this.#standalone.add(grant);
      this.#queued.add(grant);
    }
  }

  /** Sends the queued renewals, up to the limit on open batches. Each response sends more. */
  #sendBatches(): void {
    for (const batch of batches(this.#queued)) {
      if (this.#openBatches === maxOpenBatches) {
        return;
      }
      this.#openBatches++;
      batch.forEach((grant) => this.#queued.delete(grant));
      const session = this.#session?.usable ? this.#session : undefined;
      void renewAll(this.host, batch, {
        signal: this.#cancelRequests.signal,
        session,
        report: this.report,
      }).finally(() => {
        this.#openBatches--;
        this.#sendBatches();
      });
    }
  }

  /** Opens a session. Until that succeeds, each lease is renewed on its own. */
  async #openSession(now: number): Promise<void> {
    const { client, timing, owner } = this.host;
    const changed = (detached: Grant[]): void => {
      this.#queueDetached(detached);
      this.#tick();
    };
    this.#mayOpenSessionAt = Infinity;
    try {
      const opened = await client.openSession({
        owner,
        ttlMs: timing.ttlMs,
        timeoutMs: Math.ceil(timing.window),
        signal: this.#cancelRequests.signal,
      });
      this.#session = new Session({ client, timing, report: this.report, changed }, opened);
    } catch (error) {
      if (!isUnserved(error)) {
        client.warnings.noSession(error as LeaseError);
      }
    }
    this.#mayOpenSessionAt = now + timing.interval;
    this.#scheduleTick(this.#openSessionAt);
  }
}

function byKey(a: Grant, b: Grant): number {
  if (a.key === b.key) {
    return 0;
  }
  return a.key < b.key ? -1 : 1;
}
