// The "work" is the application code that runs under a lease. Times are milliseconds on the
// client's clock.

import { CallQueue } from './callqueue.js';
import { checkNames, checkTimeout, maxTTLMs } from './check.js';
import type { Client } from './client.js';
import {
  FencedError,
  LeaseError,
  LostError,
  OutcomeUnknownError,
  type FenceCause,
  type FenceReason,
} from './errors.js';
import { Fence } from './fence.js';
import { jsonFields } from './json.js';
import type { Lease } from './lease.js';
import { Limit, onAbort, settled } from './limit.js';
import { Renewals } from './renewals.js';
import { Term, type SessionTerm } from './term.js';
import { releaseGraceMs, type Timing } from './timing.js';
import type { CallOptions, LeaseName, ReleaseRequest, RenewRequest, Result } from './types.js';

/** How much faster than the cluster clock the holder's clock may run. */
const maxDrift = 0.01;

const immediately = -Infinity;
const never = Infinity;

/** What a Grant needs from the Holder that owns it. */
export interface GrantHost {
  readonly client: Client;
  readonly owner: string;
  readonly timing: Timing;
  /** There are no automatic renewals: the application calls `renew` itself. */
  readonly manual: boolean;
  /** Renews leases now, and returns the error of each, if any. */
  renew(grants: Grant[], options: CallOptions): Promise<(LeaseError | undefined)[]>;
  /** A renewal of the lease has ended. */
  update(grant: Grant): void;
  /** The lease is fenced permanently. */
  stopped(grant: Grant): void;
  /** Releases a stopped lease in the background, and returns the outcome. */
  release(grant: Grant): Promise<void>;
}

/** What a Grant needs from the holder's session, whose renewals extend all attached leases. */
export interface GrantSession extends SessionTerm {
  readonly id: bigint;
  /** Records that a renewal which may attach `grant` is about to be sent. */
  add(grant: Grant): void;
  /** Stops extending an added lease that has ended locally. */
  giveUp(grant: Grant): void;
}

/**
 * What the holder knows about the lease in the cluster. It only moves down this list.
 *
 * - 'renewable': a renewal may succeed.
 * - 'evicted': renewals are rejected, but the lease blocks its key until it expires or is released.
 * - 'gone': the cluster does not have the lease any more, so there is nothing to release.
 *
 * The fence (see {@link Grant}) says whether the work may run. Only these combinations occur:
 *
 *     ClusterState   Fence       Situation
 *     'renewable'    none        The lease is held.
 *     'renewable'    temporary   The deadline has passed, but a renewal can resume the lease.
 *     'renewable'    final       It was released or its holder closed; the release is unconfirmed.
 *     'evicted'      final       It was evicted, and still has to be released.
 *     'gone'         final       It was lost, or its release is confirmed.
 */
type ClusterState = 'renewable' | 'evicted' | 'gone';

/**
 * Grant is the state of one lease. It implements {@link Lease} for the application, and has further
 * methods with which the holder renews and releases it.
 *
 * Take a TTL of 10 s and a margin of 2 s. If no renewal succeeds, the lease has this timeline:
 *
 *      0 s    sentAt          The acquire is sent.
 *    3.7 s    renewalDueAt    A renewal must have been sent.
 *      8 s    #deadline       The lease is no longer held, and its work is told to stop.
 *      9 s    #hardDeadline   `onHardDeadline` is called if the work is still running.
 *     10 s    #term.end       The cluster may expire the lease.
 *
 * A successful renewal of the lease, or of its session, moves the end and both deadlines later.
 *
 * A lease that is not held is "fenced":
 *
 * - If the deadline passes, the fence is temporary, and a later renewal can resume the lease.
 * - If the lease is lost or released, or the holder is closed, the fence is final.
 *
 * `held` and `check` call `refreshFence`, which reads the clock, so they are right even if a
 * blocked event loop has delayed all timers.
 */
export class Grant implements Lease {
  readonly key: string;
  readonly owner: string;
  readonly epoch: bigint;
  /** When the acquire was sent. */
  readonly sentAt: number;
  /**
   * The lease's own renewals. `#term.renewals` is the same object, except while the lease is
   * attached to a session: then it is the session's renewals.
   */
  readonly renewals: Renewals;
  /** The lease was lost before it was stopped, or an earlier release has failed. */
  releaseIsRecovery = false;
  /**
   * The application has the lease from `acquire` or `waitFor`, and has not released it. Work may be
   * running under it, and the holder would not see that end.
   */
  unsupervised = false;
  readonly #host: GrantHost;

  /**
   * How long the lease lasts; unrelated to a Raft term. `#term.end` is when the cluster may expire
   * the lease, given all renewals so far.
   */
  readonly #term: Term;
  /** Has the FencedError while the lease is not held, and the signal that stops the work. */
  readonly #fence = new Fence();
  /** Runs the application's calls of `renew` and `forget` in turn. Automatic renewals bypass it. */
  readonly #calls: CallQueue;
  /** The session to which a renewal has most recently tried to attach the lease. */
  #requestedSession: GrantSession | undefined;

  // The next two fields are for the acquire option `atLeastMs`, which keeps the key taken for a
  // minimum time. With 60 s, a release after 5 s asks the cluster to keep the key for 55 s more.
  // Neither field ever extends a deadline.

  /** The expiry that the acquire obtained, which includes `atLeastMs`. */
  readonly #initialExpiry: number;
  /** A release asks the cluster to leave the key taken until this time. */
  #keepKeyUntil = -Infinity;

  #clusterState: ClusterState = 'renewable';
  /** Aborted if the client finds that the cluster has lost state. */
  readonly #rolledBack: AbortSignal;
  /** Stops listening to `#rolledBack`. */
  readonly #stopWatchingRollback: () => void;
  /** The epoch up to which `forget` has marked the key's state as erased. */
  #forgottenAtEpoch: bigint;

  constructor(host: GrantHost, granted: Result) {
    this.#host = host;
    this.key = granted.key;
    this.owner = granted.owner;
    this.epoch = granted.epoch;
    this.#forgottenAtEpoch = granted.forgottenAtEpoch;
    this.sentAt = granted.sentAt;
    this.#initialExpiry = granted.sentAt + granted.remainingMs;
    this.renewals = new Renewals(host.timing, granted.sentAt);
    this.#term = new Term(host.timing.end(granted), this.renewals);
    this.#calls = new CallQueue(this.key, (error) => this.#onLost(error));
    this.#rolledBack = host.client.rolledBack;
    this.#stopWatchingRollback = onAbort(this.#rolledBack, () => this.refreshFence());
  }

  get forgottenAtEpoch(): bigint {
    return this.#forgottenAtEpoch;
  }

  get held(): boolean {
    return this.refreshFence() === undefined;
  }

  get remainingMs(): number {
    return this.held ? Math.max(0, Math.floor(this.#deadline - this.#now())) : 0;
  }

  check(): void {
    const fence = this.refreshFence();
    if (fence) {
      throw fence;
    }
  }

  get signal(): AbortSignal {
    this.refreshFence();
    return this.#fence.signal;
  }

  async renew(options: CallOptions = {}): Promise<void> {
    checkNames(options, ['signal', 'timeoutMs']);
    this.#throwIfFinal();
    await this.#calls.run(async () => {
      this.#throwIfGone();
      const [error] = await this.#host.renew([this], options);
      if (error) {
        throw error;
      }
      if (this.#fence.error?.fenceReason === 'lease_lost') {
        // Another request has found out meanwhile that the lease is lost.
        throw this.#fence.error;
      }
    }, options.signal);
  }

  async forget(options: CallOptions = {}): Promise<void> {
    checkNames(options, ['signal', 'timeoutMs']);
    this.check();
    await this.#calls.run(async () => {
      // The deadline may have passed while this call waited for its turn. No other fence may stop
      // it here: if the application calls `forget()` and then `release()` without an await, the
      // release has already fenced the lease, but the forget must still be sent.
      if (this.#now() >= this.#deadline) {
        this.check();
      }
      this.#throwIfGone();
      const result = await this.#host.client.forget({
        ...this.name,
        timeoutMs: Math.ceil(this.#host.timing.window),
        ...options,
      });
      this.#raiseForgottenEpoch(result);
    }, options.signal);
  }

  async release(options: CallOptions = {}): Promise<void> {
    checkNames(options, ['signal', 'timeoutMs']);
    const timeoutMs = checkTimeout('timeoutMs', options.timeoutMs ?? Infinity);
    const limit = new Limit(timeoutMs, options.signal);
    this.unsupervised = false;
    this.stop('lease_released', 'released');
    const released = this.#host.release(this);
    const endedInTime = await settled(released, limit.signal);
    limit.end();
    if (!endedInTime && !this.gone) {
      throw new OutcomeUnknownError(
        `release ${JSON.stringify(this.key)}: not confirmed yet; it continues in the background`,
        limit.signal.reason,
      );
    }
    await released; // throws if the release has failed
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.dispose();
  }

  toJSON(): Record<string, unknown> {
    const { forgottenAtEpoch, held, remainingMs } = this;
    return jsonFields({
      ...this.name,
      forgottenAtEpoch,
      held,
      remainingMs,
      fenceReason: this.#fence.error?.fenceReason,
      fenceCause: this.#fence.error?.fenceCause,
    });
  }

  // The remaining methods are for the holder, and not part of Lease.

  /** Releases the lease after its work. The holder warns of a failure. */
  dispose(): Promise<void> {
    return this.release({ timeoutMs: releaseGraceMs }).catch(() => {});
  }

  get name(): LeaseName {
    return { key: this.key, owner: this.owner, epoch: this.epoch };
  }

  get attached(): boolean {
    return this.#term.attached;
  }

  /**
   * The request that releases the lease. It keeps the key taken for the rest of `atLeastMs`.
   * Unsupervised work that has just passed a check gets one margin to stop, as at a deadline.
   */
  get releaseRequest(): ReleaseRequest {
    const minMs = this.unsupervised ? this.#host.timing.marginMs : 0;
    const restMs = Math.ceil(Math.max(minMs, this.#keepKeyUntil - this.#now()));
    return { ...this.name, keepMs: Math.min(maxTTLMs, restMs) };
  }

  /** Whether there is nothing left to release. */
  get gone(): boolean {
    return this.#clusterState === 'gone';
  }

  /** Whether the cluster may still extend the lease. */
  get renewable(): boolean {
    return this.#clusterState === 'renewable';
  }

  /**
   * Whether the release may be sent now. It waits for the application's earlier calls, such as a
   * forget, but not beyond the end of the lease.
   */
  get releasable(): boolean {
    return this.#calls.empty || this.#now() >= this.#term.end;
  }

  /** When `refreshFence` must be called next. */
  get fenceAt(): number {
    return this.#fence.error ? never : this.#deadline;
  }

  /** The latest time for the next automatic renewal of the lease itself. */
  get renewalDueAt(): number {
    return this.#host.manual || this.attached ? never : this.renewals.dueAt;
  }

  /** The time until the cluster may expire the lease; negative afterward. */
  get expiresInMs(): number {
    return Math.max(this.#term.end, this.#initialExpiry) - this.#now();
  }

  /** Makes a release leave the key taken until `ms` from now. */
  keepFor(ms: number): void {
    this.#keepKeyUntil = this.#now() + ms * (1 + maxDrift);
  }

  /**
   * Whether the lease is fenced, but it is worth waiting for an automatic renewal to resume it. It
   * is not if a node has rejected the latest renewal, for example for a missing permission. Unlike
   * an outage, that is unlikely to end by itself, so the wait could last forever.
   */
  get mayResume(): boolean {
    if (this.#host.manual) {
      return false;
    }
    this.refreshFence();
    return this.#fence.state === 'temporary' && this.#term.renewals.fenceCause !== 'rejected';
  }

  /** The time until work that is still running must be stopped by force. */
  get hardDeadlineInMs(): number {
    return this.#hardDeadline - this.#now();
  }

  /** Sets the one function that is called after each fence and each outcome of a renewal. */
  setObserver(observer: (() => void) | undefined): void {
    this.#fence.setObserver(observer);
  }

  /**
   * Returns why the lease is not held, or undefined if it is. It first fences the lease if the
   * deadline has passed, or if the cluster has lost state.
   */
  refreshFence(): FencedError | undefined {
    // A cluster that was rolled back to older data can grant this epoch again. A release could end
    // that new lease, so mark this one as having nothing to release.
    if (this.#rolledBack.aborted) {
      this.#clusterState = 'gone';
      this.#setFinalFence('lease_lost', 'rolled_back', this.#rolledBack.reason);
    } else if (!this.#fence.error && this.#now() >= this.#deadline) {
      const { renewals } = this.#term; // the session's if the lease is attached, or else its own
      this.#setFence('lease_expired_locally', renewals.fenceCause, renewals.failure);
    }
    return this.#fence.error;
  }

  /** Fences the lease permanently. */
  stop(reason: FenceReason, fenceCause: FenceCause): void {
    this.refreshFence();
    this.#setFinalFence(reason, fenceCause);
  }

  /** Resolves when all earlier calls have completed. */
  idle(): Promise<void> {
    return this.#calls.idle();
  }

  /** Handles the outcome of a release. */
  onReleaseResult(outcome: Result | LeaseError): void {
    const succeeded = !(outcome instanceof LeaseError);
    if (succeeded || outcome instanceof LostError) {
      this.#clusterState = 'gone';
    }
  }

  /** Stops relying on the session, until a new renewal attaches the lease. */
  detach(): void {
    this.#term.detach();
  }

  /**
   * Resumes a temporarily fenced lease if its deadline is in the future again, and notifies the
   * observer. Call it after any outcome of a renewal.
   */
  afterRenewal(): void {
    if (this.#fence.state === 'temporary' && this.#now() < this.#deadline) {
      this.#fence.lift(); // the epoch has not changed, so nobody else was the owner
    }
    this.#fence.notifyObserver();
  }

  /**
   * Returns the request for a renewal that is about to be sent. With a `session`, the request also
   * attaches the lease to that session.
   */
  prepareRenewal(session: GrantSession | undefined): RenewRequest {
    if (session && session !== this.#requestedSession) {
      this.#requestedSession = session;
      session.add(this);
    }
    return { ...this.name, ttlMs: this.#host.timing.ttlMs, session: session?.id };
  }

  /**
   * Handles the outcome of a renewal, and returns its error, if any. Renewals can end in any order,
   * so `number` says which one this is. `session` is the one to which it asked to attach the lease.
   */
  onRenewResult(
    number: number,
    session: GrantSession | undefined,
    outcome: Result | LeaseError,
  ): LeaseError | undefined {
    // Check the deadline first, so that listeners see any gap in ownership.
    this.refreshFence();
    if (outcome instanceof LostError) {
      this.#onLost(outcome);
      return outcome;
    }
    if (outcome instanceof LeaseError) {
      this.renewals.scheduleRetry(number, { end: this.#term.end, now: this.#now() });
      return outcome;
    }
    if (outcome.epoch !== this.epoch || outcome.owner !== this.owner) {
      this.renewals.scheduleRetry(number, { end: this.#term.end, now: this.#now() });
      return new OutcomeUnknownError(
        `renew ${JSON.stringify(this.key)}: the response is for a different grant`,
      );
    }

    this.#raiseForgottenEpoch(outcome);
    this.#term.extend(this.#host.timing.end(outcome));
    this.renewals.succeeded(number, outcome.sentAt);
    if (session && outcome.session === session.id) {
      this.#term.attach(session, number);
    }
    this.afterRenewal();
    return undefined;
  }

  get #deadline(): number {
    return this.#host.timing.deadline(this.#term.end);
  }

  #now(): number {
    return this.#host.client.clock();
  }

  /** When to call `onHardDeadline`. That is normally halfway between the deadline and the end. */
  get #hardDeadline(): number {
    if (this.gone) {
      // If the lease was lost, the key may already have another owner. Otherwise the work has
      // released the lease itself, and may go on.
      return this.#fence.error?.fenceReason === 'lease_lost' ? immediately : never;
    }
    return this.#host.timing.hardDeadline(this.#term.end);
  }

  #raiseForgottenEpoch({ forgottenAtEpoch }: Result): void {
    if (forgottenAtEpoch > this.#forgottenAtEpoch) {
      // Responses arrive in any order, so never lower it.
      this.#forgottenAtEpoch = forgottenAtEpoch;
    }
  }

  /** Fences the lease permanently. Only the first call has an effect. */
  #setFinalFence(reason: FenceReason, fenceCause: FenceCause, sourceError?: unknown): void {
    if (this.#fence.state !== 'final') {
      this.releaseIsRecovery = reason === 'lease_lost' || this.#fence.state === 'temporary';
      this.#stopWatchingRollback();
      this.detach();
      this.#requestedSession?.giveUp(this); // or the session would keep the lease alive
      this.#setFence(reason, fenceCause, sourceError);
      this.#host.stopped(this);
    }
  }

  #setFence(reason: FenceReason, fenceCause: FenceCause, sourceError: unknown): void {
    const error = new FencedError(this.key, this.epoch, reason, fenceCause, sourceError);
    this.#fence.raise(error, this.#host.client.warnings);
  }

  /** Handles the cluster's response that the lease is lost. The key's record shows why. */
  #onLost({ record }: LostError): void {
    // An evicted lease blocks the key until it expires or is released.
    const blocksKey = record.evicted && record.epoch === this.epoch && record.remainingMs > 0;
    if (!blocksKey) {
      this.#clusterState = 'gone';
    } else if (this.#clusterState === 'renewable') {
      this.#clusterState = 'evicted';
    }

    if (record.epoch !== this.epoch) {
      this.stop('lease_lost', 'superseded');
    } else if (record.evicted) {
      this.stop('lease_lost', 'evicted');
    } else {
      this.stop('lease_lost', 'expired');
    }
  }

  #throwIfFinal(): void {
    const fence = this.refreshFence();
    if (this.#fence.state === 'final') {
      throw fence;
    }
  }

  #throwIfGone(): void {
    if (this.gone) {
      throw this.#fence.error!;
    }
  }
}
