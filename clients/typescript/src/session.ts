import { isBulk } from './batch.js';
import type { Client } from './client.js';
import { checkNames, checkTimeout, maxTTLMs } from './check.js';
import { FencedError, isUnserved, LeaseError, LostError, OutcomeUnknownError, UnavailableError, type FenceCause, type FenceReason } from './errors.js';
import { jsonFields } from './json.js';
import type { Lease } from './lease.js';
import { Limit, onAbort, settled } from './limit.js';
import { releaseGraceMs, type Timing } from './timing.js';
import type { Result, CallOptions, LeaseName } from './types.js';

/** How much faster than the cluster clock the holder's clock may run. */
const maxDrift = 0.01;

/** A session's view of its holder. */
export interface SessionHost {
  readonly client: Client;
  readonly timing: Timing;
  /** Only `renew` renews the leases. */
  readonly manual: boolean;
  /** `wakeAt` of the session has changed. */
  wake(session: Session): void;
  /** The lease is fenced permanently. */
  stopped(session: Session): void;
  /** Releases a stopped lease in the background, and returns the outcome. */
  release(session: Session): Promise<void>;
}

/** Session implements {@link Lease}. */
export class Session implements Lease {
  readonly key: string;
  readonly owner: string;
  readonly epoch: bigint;
  readonly #host: SessionHost;
  /** The earliest time at which the cluster may expire the lease. It never decreases. */
  #end: number;
  /** The end of the grant, which `atLeastMs` can put after `#end`. */
  readonly #grantEnd: number;
  /** Why the lease is not held. Once it is final, it does not change. */
  #fence: FencedError | undefined;
  /** The cluster does not have the lease any more, so there is nothing to release. */
  #ended = false;
  /** The error of the latest renewal, if it failed. */
  #failure: LeaseError | undefined;
  readonly #rolledBack: AbortSignal;
  readonly #unsubscribe: () => void;
  #floor: bigint;
  #renewBy: number;
  /** The latest renewal is in an open bulk request. */
  #inBulk = false;
  /** A release leaves the key taken until this time. */
  #keepUntil = -Infinity;
  /** Wakes the caller of `resumed`. */
  #changed: (() => void) | undefined;
  #controller: AbortController | undefined;
  /** Serializes explicit calls. Automatic renewals neither wait for them nor delay them. */
  #last: Promise<void> = Promise.resolve();
  /** The numbers of the latest renewal, and of the latest that succeeded. */
  #started = 0;
  #succeeded = 0;

  constructor(host: SessionHost, granted: Result) {
    this.#host = host;
    this.key = granted.key;
    this.owner = granted.owner;
    this.epoch = granted.epoch;
    this.#floor = granted.forgottenAtEpoch;
    this.#end = this.#endOf(granted);
    this.#grantEnd = granted.sentAt + granted.remainingMs;
    this.#renewBy = granted.sentAt + host.timing.maxInterval;
    this.#rolledBack = host.client.rolledBack;
    this.#unsubscribe = onAbort(this.#rolledBack, () => this.fence());
  }

  get forgottenAtEpoch(): bigint { return this.#floor; }
  get held(): boolean { return this.fence() === undefined; }
  get remainingMs(): number { return this.held ? Math.max(0, Math.floor(this.#deadline - this.#now())) : 0; }

  check(): void {
    const fence = this.fence();
    if (fence) {
      throw fence;
    }
  }

  get signal(): AbortSignal {
    const fence = this.fence();
    if (!this.#controller || (!fence && this.#controller.signal.aborted)) {
      this.#controller = new AbortController();
      if (fence) {
        this.#controller.abort(fence);
      }
    }
    return this.#controller.signal;
  }

  async renew(options: CallOptions = {}): Promise<void> {
    checkNames(options, ['signal', 'timeoutMs']);
    this.#checkFinal();
    await this.#serialize(async () => {
      this.#checkEnded();
      const [error] = await renewAll(this.#host, [this], options);
      if (error) {
        throw error;
      }
      if (this.#fence?.fenceReason === 'lease_lost') { // the response came too late
        throw this.#fence;
      }
    }, options.signal);
  }

  async forget(options: CallOptions = {}): Promise<void> {
    checkNames(options, ['signal', 'timeoutMs']);
    this.check();
    await this.#serialize(async () => {
      if (this.#now() >= this.#deadline) {
        this.check();
      }
      this.#checkEnded();
      const result = await this.#host.client.forget({ ...this.name, timeoutMs: Math.ceil(this.#host.timing.window), ...options });
      this.#raiseFloor(result);
    }, options.signal);
  }

  async release(options: CallOptions = {}): Promise<void> {
    checkNames(options, ['signal', 'timeoutMs']);
    const limit = new Limit(checkTimeout('timeoutMs', options.timeoutMs ?? Infinity), options.signal);
    this.stop('lease_released', 'released');
    const released = this.#host.release(this);
    const done = await settled(released, limit.signal);
    limit.end();
    if (!done && !this.#ended) {
      throw new OutcomeUnknownError(`release ${JSON.stringify(this.key)}: not confirmed yet; it continues in the background`, limit.signal.reason);
    }
    await released;
  }

  [Symbol.asyncDispose](): Promise<void> { return this.dispose(); }

  toJSON(): Record<string, unknown> {
    const { forgottenAtEpoch, held, remainingMs } = this;
    return jsonFields({ ...this.name, forgottenAtEpoch, held, remainingMs, fenceReason: this.#fence?.fenceReason, fenceCause: this.#fence?.fenceCause });
  }

  // For the holder.

  /** Releases the lease after its work. The holder warns of a failure. */
  dispose(): Promise<void> { return this.release({ timeoutMs: releaseGraceMs }).catch(() => {}); }

  get name(): LeaseName { return { key: this.key, owner: this.owner, epoch: this.epoch }; }
  get renewal(): LeaseName & { ttlMs: number } { return { ...this.name, ttlMs: this.#host.timing.ttlMs }; }

  /** Whether there is nothing left to release. */
  get ended(): boolean { return this.#ended; }

  /** The time of the next renewal or deadline. */
  get wakeAt(): number {
    return Math.min(this.#host.manual ? this.#end : this.#renewBy, this.#fence ? Infinity : this.#deadline);
  }

  /** The latest time for the next renewal. A round usually comes first. */
  get renewBy(): number { return this.#host.manual ? Infinity : this.#renewBy; }

  /** Bulk renewals of a fenced lease do not overlap, or all would reach the cluster at the end of an outage. */
  get joinsRound(): boolean { return !this.#host.manual && !(this.#fence && this.#inBulk); }

  /** The rest of the minimum duration of the grant. */
  get keepMs(): number { return Math.min(maxTTLMs, Math.max(0, Math.ceil(this.#keepUntil - this.#now()))); }

  /** The time until the cluster may expire the lease; negative afterward. */
  get expiresInMs(): number { return Math.max(this.#end, this.#grantEnd) - this.#now(); }

  keepFor(ms: number): void { this.#keepUntil = this.#now() + ms * (1 + maxDrift); }

  /** Resolves to true once the lease is held, and to false if it ends, its renewal is rejected, or `signal` is aborted. */
  async resumed(signal: AbortSignal): Promise<boolean> {
    while (!this.#host.manual && this.fence()?.fenceReason === 'lease_expired_locally' && !this.#rejected && !signal.aborted) {
      await settled(new Promise<void>((resolve) => { this.#changed = resolve; }), signal);
    }
    return this.held && !signal.aborted;
  }

  /** Reads the clock, fences the lease after a rollback or its deadline, and returns why it is not held. */
  fence(): FencedError | undefined {
    if (this.#rolledBack.aborted) {
      this.#ended = true; // a release could end another grant of the same epoch
      this.#finish('lease_lost', 'rolled_back', this.#rolledBack.reason);
    } else if (!this.#fence && this.#now() >= this.#deadline) {
      const pending = this.#started > this.#succeeded;
      this.#setFence('lease_expired_locally', this.#rejected ? 'rejected' : pending ? 'unreachable' : 'expired', this.#failure);
    }
    if (this.#host.manual && this.#fence && this.#now() >= this.#end) { // no renewal will come to find that out
      this.#finish('lease_lost', 'expired', this.#failure);
    }
    return this.#fence;
  }

  /** Fences the lease permanently. */
  stop(reason: FenceReason, why: FenceCause): void {
    this.fence();
    this.#finish(reason, why);
  }

  /** Resolves when all earlier calls have completed. */
  idle(): Promise<void> { return this.#last; }

  /** Handles the outcome of a release. */
  released(outcome: Result | LeaseError): void { this.#ended ||= !(outcome instanceof LeaseError) || outcome instanceof LostError; }

  /** Records that a renewal waits to be sent. */
  queueRenewal(): void { this.#renewBy = Infinity; }

  /** Returns the number of a new renewal, and schedules the next in case this one is slow. */
  startRenewal(batchSize: number): number {
    this.#inBulk = isBulk(batchSize);
    this.#renewBy = this.#inBulk ? Infinity : this.#now() + this.#host.timing.overlap;
    return ++this.#started;
  }

  /** Records why a renewal has not succeeded, unless a later one has. Reports whether it did. */
  noteFailure(number: number, error: LeaseError): boolean {
    if (number > this.#succeeded) {
      this.#failure = error;
      this.#changed?.();
    }
    return number > this.#succeeded;
  }

  /** Handles the outcome of a renewal, in any order. Returns its error. */
  renewed(number: number, outcome: Result | LeaseError): LeaseError | undefined {
    // Check the deadline first, so that listeners see any gap in ownership.
    this.fence();
    if (outcome instanceof LostError) {
      this.#lost(outcome);
      return outcome;
    }
    const { timing } = this.#host;
    if (outcome instanceof LeaseError || outcome.epoch !== this.epoch || outcome.owner !== this.owner) {
      if (number === this.#started) {
        this.#renewBy = this.#now() + Math.max(timing.retryDelay(timing.left(this.#end, this.#now())), this.#inBulk ? timing.bulkRetryDelay : 0);
        this.#inBulk = false;
      }
      return outcome instanceof LeaseError ? outcome : new OutcomeUnknownError(`renew ${JSON.stringify(this.key)}: the response is for a different grant`);
    }
    this.#failure = undefined;
    this.#raiseFloor(outcome);
    this.#end = Math.max(this.#end, this.#endOf(outcome));
    this.#succeeded = Math.max(this.#succeeded, number);
    if (number === this.#started) {
      this.#renewBy = outcome.sentAt + timing.maxInterval;
      this.#inBulk = false;
    }
    if (this.#fence?.fenceReason === 'lease_expired_locally' && this.#now() < this.#deadline) {
      this.#fence = undefined; // the epoch has not changed, so nobody else was the owner
      this.#changed?.();
    }
    return undefined;
  }

  get #rejected(): boolean { return this.#failure !== undefined && !isUnserved(this.#failure); }
  get #deadline(): number { return this.#host.timing.deadline(this.#end); }
  #now(): number { return this.#host.client.clock(); }

  /** Counts from when the successful attempt was sent, for at most the requested TTL. */
  #endOf(result: Result): number { return result.sentAt + Math.min(result.remainingMs, this.#host.timing.ttlMs); }

  #raiseFloor({ forgottenAtEpoch }: Result): void {
    if (forgottenAtEpoch > this.#floor) { // responses arrive in any order
      this.#floor = forgottenAtEpoch;
    }
  }

  /** Sets a final fence, unless there is one. */
  #finish(reason: FenceReason, why: FenceCause, cause?: unknown): void {
    if (!this.#fence || this.#fence.fenceReason === 'lease_expired_locally') {
      this.#unsubscribe();
      this.#setFence(reason, why, cause);
      this.#host.stopped(this);
    }
  }

  #setFence(reason: FenceReason, why: FenceCause, cause: unknown): void {
    this.#fence = new FencedError(this.key, this.epoch, reason, why, cause);
    if (reason === 'lease_expired_locally' || reason === 'lease_lost') {
      this.#host.client.warnings.fenced(this.#fence);
    }
    this.#changed?.();
    this.#controller?.abort(this.#fence);
  }

  #lost({ record }: LostError): void {
    // An evicted lease blocks the key until it expires or is released.
    this.#ended ||= !(record.evicted && record.epoch === this.epoch && record.remainingMs > 0);
    this.stop('lease_lost', record.epoch !== this.epoch ? 'superseded' : record.evicted ? 'evicted' : 'expired');
  }

  #checkFinal(): void {
    const fence = this.fence();
    if (fence && fence.fenceReason !== 'lease_expired_locally') {
      throw fence;
    }
  }

  #checkEnded(): void {
    if (this.#ended) {
      throw this.#fence!;
    }
  }

  /** Sends a request after all earlier calls have completed. */
  async #serialize(send: () => Promise<void>, signal: AbortSignal | undefined): Promise<void> {
    const turn = this.#last;
    let end!: () => void;
    this.#last = new Promise((resolve) => { end = resolve; });
    try {
      if (!(await settled(turn, signal))) {
        throw new UnavailableError(`${JSON.stringify(this.key)}: request not sent: an earlier request is still pending`, signal?.reason);
      }
      await send();
    } catch (error) {
      if (error instanceof LostError) {
        this.#lost(error);
      }
      throw error;
    } finally {
      void turn.then(end);
    }
  }
}

/**
 * Renews leases in one request, and returns the error of each, if any. `report` receives errors and
 * delays, unless the lease is lost or a later renewal has succeeded.
 */
export async function renewAll(
  host: SessionHost, sessions: Session[], options: CallOptions, report?: (error: LeaseError, sessions: Session[]) => void,
): Promise<(LeaseError | undefined)[]> {
  const numbers = sessions.map((session) => session.startRenewal(sessions.length));
  const note = (errors: (LeaseError | undefined)[]): void => {
    const failed = new Map<LeaseError, Session[]>();
    errors.forEach((error, i) => {
      if (error && !(error instanceof LostError) && sessions[i]!.noteFailure(numbers[i]!, error)) {
        failed.set(error, failed.get(error) ?? []).get(error)!.push(sessions[i]!);
      }
    });
    failed.forEach((some, error) => report?.(error, some));
  };
  const outcomes = await host.client.renewBatch(sessions.map((session) => session.renewal), {
    timeoutMs: Math.ceil(host.timing.window), ...options, onDelay: (error) => note(sessions.map(() => error)),
  }).catch((error: LeaseError) => sessions.map(() => error));
  const errors = sessions.map((session, i) => session.renewed(numbers[i]!, outcomes[i]!));
  sessions.forEach((session) => host.wake(session));
  note(errors);
  return errors;
}
