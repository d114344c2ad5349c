// The Holder creates a Grant for each acquired key. The Renewer extends it through `renewAll`, at
// the end of this file, and the Releaser frees it. The "work" is the application code that runs
// under the lease. Times are milliseconds on the client's clock.
//
// A renewal can "attach" a lease to a session, whose renewals then extend all its leases at once.
// The cluster can "detach" it again, for example to evict it. Renewals overlap and their responses
// arrive in any order, so they are numbered.
//
// A Limit combines a timeout and parent signals into one AbortSignal, and its `end` frees its timer
// and listeners. `settled(promise, signal)` waits for the promise, and returns false if the signal
// is aborted first.

import { Alarm } from './alarm.js';
import type { Client } from './client.js';
import { checkNames, checkTimeout, maxTTLMs } from './check.js';
import {
  FencedError,
  LeaseError,
  LostError,
  OutcomeUnknownError,
  UnavailableError,
  type FenceCause,
  type FenceReason,
} from './errors.js';
import { jsonFields } from './json.js';
import type { Lease } from './lease.js';
import { Limit, onAbort, settled } from './limit.js';
import { Renewals } from './renewals.js';
import { releaseGraceMs, type Timing } from './timing.js';
import type { Result, CallOptions, LeaseName, ReleaseRequest, RenewRequest } from './types.js';

/** How much faster than the cluster clock the holder's clock may run. */
const maxDrift = 0.01;

/** A grant's view of its holder. */
export interface GrantHost {
  readonly client: Client;
  readonly owner: string;
  readonly timing: Timing;
  /** Only `renew` renews the leases. */
  readonly manual: boolean;
  readonly onHardDeadline: ((lease: Lease) => void) | undefined;
  /** A renewal of the lease has ended. */
  update(grant: Grant): void;
  /** The lease is fenced permanently. */
  stopped(grant: Grant): void;
  /** Releases a stopped lease in the background, and returns the outcome. */
  release(grant: Grant): Promise<void>;
}

/** A grant's view of a session. */
export interface GrantSession {
  readonly id: bigint;
  readonly renewals: Renewals;
  /** The earliest time at which the cluster may expire the session. It never decreases. */
  readonly end: number;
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
 *     10 s    #end            The cluster may expire the lease.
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
  /** The lease's own renewals. */
  readonly renewals: Renewals;
  readonly #host: GrantHost;

  #endWithoutSession: number;
  /** The session to which a renewal has most recently tried to attach the lease. */
  #requestedSession: GrantSession | undefined;
  /** The session that is known to extend the lease. */
  #attachedSession: GrantSession | undefined;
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

  // The acquire option `atLeastMs` keeps others from acquiring the key for a minimum time, say 60
  // s, even if the lease is released after 5 s. The next two fields serve only the release, and
  // never extend a deadline.

  /** The expiry that the acquire obtained, which includes `atLeastMs`. */
  readonly #initialExpiry: number;
  /** A release asks the cluster to leave the key taken until this time. */
  #keepKeyUntil = -Infinity;

  /** Why the lease is not held. Once it is final, it does not change. */
  #fence: FencedError | undefined;
  #clusterState: ClusterState = 'renewable';
  /** Aborted if the client finds that the cluster has lost state. */
  readonly #rolledBack: AbortSignal;
  /** Stops listening to `#rolledBack`. */
  readonly #stopWatchingRollback: () => void;
  #forgottenAtEpoch: bigint;

  /** Wakes `watchHardDeadline` while work runs, and `waitUntilResumed` between its runs. */
  #onChange: (() => void) | undefined;
  /** Aborts `signal`. An abort cannot be undone, so a lease that resumes gets a new controller. */
  #signalController: AbortController | undefined;

  /**
   * Resolves when all calls of `renew` and `forget` have ended. They run one at a time. Automatic
   * renewals neither wait for them nor delay them.
   */
  #callsEnded: Promise<void> = Promise.resolve();
  #openCalls = 0;

  constructor(host: GrantHost, granted: Result) {
    this.#host = host;
    this.key = granted.key;
    this.owner = granted.owner;
    this.epoch = granted.epoch;
    this.#forgottenAtEpoch = granted.forgottenAtEpoch;
    this.sentAt = granted.sentAt;
    this.#endWithoutSession = host.timing.end(granted);
    this.#initialExpiry = granted.sentAt + granted.remainingMs;
    this.renewals = new Renewals(host.timing, granted.sentAt);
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
    const fence = this.refreshFence();
    const resumed = !fence && this.#signalController?.signal.aborted;
    if (!this.#signalController || resumed) {
      this.#signalController = new AbortController();
      if (fence) {
        this.#signalController.abort(fence);
      }
    }
    return this.#signalController.signal;
  }

  async renew(options: CallOptions = {}): Promise<void> {
    checkNames(options, ['signal', 'timeoutMs']);
    this.#throwIfFinal();
    await this.#sendInTurn(async () => {
      this.#throwIfGone();
      const [error] = await renewAll(this.#host, [this], options);
      if (error) {
        throw error;
      }
      if (this.#fence?.fenceReason === 'lease_lost') {
        // Another request has found out meanwhile that the lease is lost.
        throw this.#fence;
      }
    }, options.signal);
  }

  async forget(options: CallOptions = {}): Promise<void> {
    checkNames(options, ['signal', 'timeoutMs']);
    this.check();
    await this.#sendInTurn(async () => {
      // The deadline may have passed while this call waited for its turn. An unconditional
      // `check()` would also throw after a release, but `forget(); release();` must still send the
      // forget.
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
    this.stop('lease_released', 'released');
    const released = this.#host.release(this);
    const done = await settled(released, limit.signal);
    limit.end();
    if (!done && !this.gone) {
      throw new OutcomeUnknownError(
        `release ${JSON.stringify(this.key)}: not confirmed yet; it continues in the background`,
        limit.signal.reason,
      );
    }
    await released;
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
      fenceReason: this.#fence?.fenceReason,
      fenceCause: this.#fence?.fenceCause,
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
    return this.#attachedSession !== undefined;
  }

  /** The request that releases the lease. It keeps the key taken for the rest of `atLeastMs`. */
  get releaseRequest(): ReleaseRequest {
    const restMs = Math.max(0, Math.ceil(this.#keepKeyUntil - this.#now()));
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

  /** A release waits for earlier calls, such as a forget, but not beyond the end of the lease. */
  get releasable(): boolean {
    return this.#openCalls === 0 || this.#now() >= this.#end;
  }

  /** When `refreshFence` must be called next. */
  get fenceAt(): number {
    return this.#fence ? Infinity : this.#deadline;
  }

  /** The latest time for the next automatic renewal of the lease itself. */
  get renewalDueAt(): number {
    return this.#host.manual || this.attached ? Infinity : this.renewals.dueAt;
  }

  /** The time until the cluster may expire the lease; negative afterward. */
  get expiresInMs(): number {
    return Math.max(this.#end, this.#initialExpiry) - this.#now();
  }

  /** Makes a release leave the key taken until `ms` from now. */
  keepFor(ms: number): void {
    this.#keepKeyUntil = this.#now() + ms * (1 + maxDrift);
  }

  /**
   * Resolves to true once the lease is held, and to false if it ends, its renewal is rejected, or
   * `signal` is aborted.
   */
  async waitUntilResumed(signal: AbortSignal): Promise<boolean> {
    // With manual renewal, nothing would renew the lease while its work is not running.
    while (!this.#host.manual) {
      const fence = this.refreshFence();
      const mayResume = isTemporary(fence) && this.#effectiveRenewals.fenceCause !== 'rejected';
      if (!mayResume || signal.aborted) {
        break;
      }
      const changed = new Promise<void>((resolve) => {
        this.#onChange = resolve;
      });
      await settled(changed, signal);
    }
    return this.held && !signal.aborted;
  }

  /**
   * Calls the holder's `onHardDeadline` once it is due, unless the returned function was called
   * before.
   */
  watchHardDeadline(): () => void {
    const { onHardDeadline } = this.#host;
    if (!onHardDeadline) {
      return () => {};
    }
    const alarm = new Alarm({
      leftMs: () => this.#hardDeadline - this.#now(),
      onDue: () => {
        this.#onChange = undefined;
        onHardDeadline(this);
      },
    });
    this.#onChange = () => alarm.schedule();
    alarm.schedule();
    return () => {
      alarm.cancel();
      this.#onChange = undefined;
    };
  }

  /**
   * Reads the clock, fences the lease after a rollback or its deadline, and returns why it is not
   * held.
   */
  refreshFence(): FencedError | undefined {
    // A cluster that was rolled back to older data can grant this epoch again. A release could end
    // that new lease, so mark this one as having nothing to release.
    if (this.#rolledBack.aborted) {
      this.#clusterState = 'gone';
      this.#setFinalFence('lease_lost', 'rolled_back', this.#rolledBack.reason);
    } else if (!this.#fence && this.#now() >= this.#deadline) {
      this.#setFence(
        'lease_expired_locally',
        this.#effectiveRenewals.fenceCause,
        this.#effectiveRenewals.failure,
      );
    }
    return this.#fence;
  }

  /** Fences the lease permanently. */
  stop(reason: FenceReason, fenceCause: FenceCause): void {
    this.refreshFence();
    this.#setFinalFence(reason, fenceCause);
  }

  /** Resolves when all earlier calls have completed. */
  idle(): Promise<void> {
    return this.#callsEnded;
  }

  /** Handles the outcome of a release. */
  onReleaseResult(outcome: Result | LeaseError): void {
    const succeeded = !(outcome instanceof LeaseError);
    if (succeeded || outcome instanceof LostError) {
      this.#clusterState = 'gone';
    }
  }

  /**
   * Keeps the time that the session has provided so far, and takes no more until a new renewal
   * attaches the lease.
   */
  detach(): void {
    this.#endWithoutSession = this.#end;
    this.#attachedSession = undefined;
    this.#lastRenewalBeforeDetach = this.renewals.started;
  }

  /**
   * Resumes the lease if it has time again, and wakes the caller of `waitUntilResumed`. Call it
   * after any outcome of a renewal.
   */
  resumeIfExtended(): void {
    if (isTemporary(this.#fence) && this.#now() < this.#deadline) {
      this.#fence = undefined; // the epoch has not changed, so nobody else was the owner
    }
    this.#onChange?.();
  }

  /**
   * Returns the request of a renewal that is about to be sent, and that attaches the lease to
   * `session`.
   */
  prepareRenewal(session: GrantSession | undefined): RenewRequest {
    if (session && session !== this.#requestedSession) {
      this.#requestedSession = session;
      session.add(this);
    }
    return { ...this.name, ttlMs: this.#host.timing.ttlMs, session: session?.id };
  }

  /** Handles the outcome of a renewal, in any order. Returns its error. */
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
      this.renewals.failed(number, { end: this.#end, now: this.#now() });
      return outcome;
    }
    if (outcome.epoch !== this.epoch || outcome.owner !== this.owner) {
      this.renewals.failed(number, { end: this.#end, now: this.#now() });
      return new OutcomeUnknownError(
        `renew ${JSON.stringify(this.key)}: the response is for a different grant`,
      );
    }

    this.#raiseForgottenEpoch(outcome);
    this.#endWithoutSession = Math.max(this.#endWithoutSession, this.#host.timing.end(outcome));
    this.renewals.succeeded(number, outcome.sentAt);
    // Rely on the session only if the response confirms it, and cannot predate a detachment.
    if (outcome.session === session?.id && number > this.#lastRenewalBeforeDetach) {
      this.#attachedSession = session;
    }
    this.resumeIfExtended();
    return undefined;
  }

  /** The earliest time at which the cluster may expire the lease. It never decreases. */
  get #end(): number {
    return Math.max(this.#endWithoutSession, this.#attachedSession?.end ?? -Infinity);
  }

  /** The renewals on which the lease depends: its session's, or else its own. */
  get #effectiveRenewals(): Renewals {
    return (this.#attachedSession ?? this).renewals;
  }

  get #deadline(): number {
    return this.#host.timing.deadline(this.#end);
  }

  #now(): number {
    return this.#host.client.clock();
  }

  /**
   * When to call `onHardDeadline`. That is immediately if the key may have another owner, and never
   * if the work has released the lease.
   */
  get #hardDeadline(): number {
    if (this.gone) {
      return this.#fence?.fenceReason === 'lease_lost' ? -Infinity : Infinity;
    }
    return this.#host.timing.hardDeadline(this.#end);
  }

  #raiseForgottenEpoch({ forgottenAtEpoch }: Result): void {
    if (forgottenAtEpoch > this.#forgottenAtEpoch) {
      // Responses arrive in any order, so never lower it.
      this.#forgottenAtEpoch = forgottenAtEpoch;
    }
  }

  /** Sets a final fence, unless there is one. */
  #setFinalFence(reason: FenceReason, fenceCause: FenceCause, sourceError?: unknown): void {
    if (!this.#fence || isTemporary(this.#fence)) {
      this.#stopWatchingRollback();
      this.detach();
      this.#requestedSession?.giveUp(this);
      this.#setFence(reason, fenceCause, sourceError);
      this.#host.stopped(this);
    }
  }

  #setFence(reason: FenceReason, fenceCause: FenceCause, sourceError: unknown): void {
    this.#fence = new FencedError(this.key, this.epoch, reason, fenceCause, sourceError);
    if (reason === 'lease_expired_locally' || reason === 'lease_lost') {
      this.#host.client.warnings.fenced(this.#fence);
    }
    this.#onChange?.();
    this.#signalController?.abort(this.#fence);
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
    if (fence && !isTemporary(fence)) {
      throw fence;
    }
  }

  #throwIfGone(): void {
    if (this.gone) {
      throw this.#fence!;
    }
  }

  /** Sends a request after all earlier calls have completed. */
  async #sendInTurn(send: () => Promise<void>, signal: AbortSignal | undefined): Promise<void> {
    // The calls form a chain: each waits for the promise of the previous one, and leaves its own.
    const turn = this.#callsEnded;
    let endTurn!: () => void;
    this.#callsEnded = new Promise((resolve) => {
      endTurn = resolve;
    });
    this.#openCalls++;
    try {
      const hasTurn = await settled(turn, signal);
      if (!hasTurn) {
        throw new UnavailableError(
          `${JSON.stringify(this.key)}: request not sent: an earlier request is still pending`,
          signal?.reason,
        );
      }
      await send();
    } catch (error) {
      if (error instanceof LostError) {
        this.#onLost(error);
      }
      throw error;
    } finally {
      this.#openCalls--;
      // Even if this call gave up early, the next must wait for the earlier ones.
      void turn.then(endTurn);
    }
  }
}

/** Whether the lease has only passed its deadline, so that a renewal can still resume it. */
function isTemporary(fence: FencedError | undefined): boolean {
  return fence?.fenceReason === 'lease_expired_locally';
}

/**
 * Receives an error or a delay of renewals, unless the leases are lost or a later renewal has
 * succeeded.
 */
export type Report = (error: LeaseError, grants: Grant[]) => void;

/** One lease's part of a batch. */
interface Renewal {
  grant: Grant;
  /** A lease's renewals can overlap and end in any order, so they are numbered. */
  number: number;
  error?: LeaseError | undefined;
}

/**
 * Renews leases in one request, and returns the error of each, if any. With `session`, it also asks
 * the cluster to attach them, so that the session's renewals extend them from then on.
 */
export async function renewAll(
  host: GrantHost,
  grants: Grant[],
  { session, report, ...options }: CallOptions & { session?: GrantSession; report?: Report },
): Promise<(LeaseError | undefined)[]> {
  const now = host.client.clock();
  const batch: Renewal[] = [];
  for (const grant of grants) {
    const number = grant.renewals.start(now, grants.length);
    batch.push({ grant, number });
  }

  // If the whole request fails or is slow, that is the error of each lease.
  const requests = grants.map((grant) => grant.prepareRenewal(session));
  const outcomes = await host.client
    .renewBatch(requests, {
      timeoutMs: Math.ceil(host.timing.window),
      ...options,
      onDelay: (error) => {
        const delayed = batch.map((renewal) => ({ ...renewal, error }));
        reportErrors(delayed, report);
      },
    })
    .catch((error: LeaseError) => grants.map(() => error));

  for (const [i, renewal] of batch.entries()) {
    renewal.error = renewal.grant.onRenewResult(renewal.number, session, outcomes[i]!);
  }
  grants.forEach((grant) => host.update(grant));
  reportErrors(batch, report);
  return batch.map(({ error }) => error);
}

/** Records each lease's error, and reports each distinct error once, with all its leases. */
function reportErrors(batch: Renewal[], report: Report | undefined): void {
  const grantsByError = new Map<LeaseError, Grant[]>();
  for (const { grant, number, error } of batch) {
    if (!error || error instanceof LostError) {
      continue;
    }
    const recorded = grant.renewals.note(number, error); // false if a later renewal has succeeded
    if (recorded) {
      grant.resumeIfExtended(); // wakes `waitUntilResumed`, which gives up after a rejection
      const affected = grantsByError.get(error) ?? [];
      affected.push(grant);
      grantsByError.set(error, affected);
    }
  }
  grantsByError.forEach((affected, error) => report?.(error, affected));
}
