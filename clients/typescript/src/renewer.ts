// A Grant is the local state of a lease. Times are milliseconds on the client's clock, and Infinity
// means never.

import type { Grant, GrantHost } from './grant.js';
import { renewAll, type Report } from './renewall.js';
import { RenewalQueue } from './renewalqueue.js';
import type { Session } from './session.js';
import { SessionSlot } from './sessionslot.js';
import { Ticker } from './ticker.js';
import { recovery } from './types.js';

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
  /** All leases, whether attached or not. */
  readonly #grants = new Set<Grant>();
  /** The leases that are not known to be attached. */
  readonly #standalone = new Set<Grant>();
  /** The standalone leases whose renewal is yet to be sent. */
  readonly #queued = new RenewalQueue((batch, when) => this.#sendBatch(batch, when));
  /** Opens and keeps the holder's current session, `#slot.session`. */
  readonly #slot: SessionSlot;
  /** The timer. It calls `#tick` at the earliest time that has been requested. */
  readonly #ticker = new Ticker(
    () => this.#now(),
    () => this.#tick(),
  );
  /**
   * The time of the next round. It counts from the start of the last round. If it counted from the
   * response, all holders would renew at the same moment after an outage.
   */
  #nextRoundAt = Infinity;
  #cancelRequests = new AbortController();

  constructor(
    readonly host: GrantHost,
    readonly report: Report,
  ) {
    this.#slot = new SessionSlot({
      client: host.client,
      timing: host.timing,
      owner: host.owner,
      report,
      openEnded: () => this.#scheduleTick(this.#openSessionAt),
      changed: (detached) => {
        this.#queueDetached(detached);
        this.#tick();
      },
    });
  }

  get grants(): ReadonlySet<Grant> {
    return this.#grants;
  }

  /** Whether the leases keep a Node.js process alive between their renewals. */
  set keepAlive(keepAlive: boolean) {
    this.#ticker.keepAlive = keepAlive;
  }

  /** Adds a lease. The first starts the rounds, unless the application renews manually. */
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
      this.#ticker.stop();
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
    if (this.#slot.session || this.host.manual) {
      return Infinity;
    }
    const [oldest] = this.#grants;
    if (!oldest) {
      return Infinity;
    }
    return Math.max(this.#slot.mayOpenAt, oldest.sentAt + this.host.timing.interval / 8);
  }

  /** Sets the timer to `at`, unless it fires earlier. */
  #scheduleTick(at: number): void {
    if (this.#grants.size > 0) {
      this.#ticker.request(at);
    }
  }

  /** Does everything that is due, and sets the timer. */
  #tick(): void {
    if (this.#grants.size > 0) {
      this.host.client.upkeep.holding();
    }
    if (this.#slot.session?.needsReplacement) {
      this.#dropSession(this.#slot.session);
    }

    const sessionDeadline = this.#slot.session?.deadline ?? Infinity;
    const now = this.#now(); // shared by all leases, because each reading is a system call
    const sessionOverdue = now >= sessionDeadline;
    // No attached lease reaches its deadline before the session does.
    const grantsToCheck = sessionOverdue ? this.#grants : this.#standalone;
    fenceOverdue(grantsToCheck, now);

    this.#sendDueRequests(this.#now());
    // A past deadline needs no timer.
    const upcomingDeadline = sessionOverdue ? Infinity : sessionDeadline;
    this.#planNextTick(grantsToCheck, upcomingDeadline);
  }

  /** Gives up a session. Its leases become standalone again. */
  #dropSession({ members }: Session): void {
    this.#slot.clear();
    members.forEach((grant) => grant.detach());
    this.#queueDetached(members);
  }

  /** Sets the timer to the next time at which a round, the session or one of `grants` needs it. */
  #planNextTick(grants: Iterable<Grant>, sessionDeadline: number): void {
    const sessionDueAt = this.#sessionToRenew?.renewals.dueAt ?? Infinity;
    let next = Math.min(this.#nextRoundAt, this.#openSessionAt, sessionDueAt, sessionDeadline);
    for (const grant of grants) {
      next = Math.min(next, this.#nextTickFor(grant));
    }
    // Otherwise the ticker would keep the earlier time that has caused this tick.
    this.#ticker.forgetRequests();
    this.#scheduleTick(next);
  }

  /** The session, if it needs renewals. One without leases is left to expire. */
  get #sessionToRenew(): Session | undefined {
    return this.#slot.session?.empty ? undefined : this.#slot.session;
  }

  /** Starts the requests that are due. */
  #sendDueRequests(now: number): void {
    if (now >= this.#openSessionAt) {
      void this.#slot.open(now, this.#cancelRequests.signal);
    }

    const roundIsDue = now >= this.#nextRoundAt;
    const notQueued = [...this.#standalone].filter((grant) => !this.#queued.has(grant));
    if (roundIsDue) {
      this.#planRound(now);
      this.#queueRenewals(notQueued);
    } else if (notQueued.some(({ renewalDueAt }) => renewalDueAt <= now)) {
      // A renewal, such as a retry, is due before the next round. To save requests, send it
      // together with those that are due soon after it.
      const soon = Math.min(now + this.host.timing.interval / 8, this.#nextRoundAt);
      this.#queueRenewals(notQueued.filter(({ renewalDueAt }) => renewalDueAt < soon));
    }
    this.#queued.flush({ inRound: roundIsDue });

    const session = this.#sessionToRenew;
    if (session && (roundIsDue || now >= session.renewals.dueAt)) {
      void session.renew(this.#cancelRequests.signal, { inRound: roundIsDue });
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

  #sendBatch(batch: Grant[], { inRound }: { inRound: boolean }): Promise<unknown> {
    const session = this.#slot.session?.acceptsLeases ? this.#slot.session : undefined;
    return renewAll(this.host, batch, {
      signal: this.#cancelRequests.signal,
      [recovery]: !inRound && batch.some(({ renewals }) => renewals.unconfirmed),
      session,
      report: this.report,
    });
  }
}

function fenceOverdue(grants: Iterable<Grant>, now: number): void {
  for (const grant of grants) {
    if (now >= grant.fenceAt) {
      grant.refreshFence();
    }
  }
}

function byKey(a: Grant, b: Grant): number {
  if (a.key === b.key) {
    return 0;
  }
  return a.key < b.key ? -1 : 1;
}
