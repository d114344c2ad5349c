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
import { maxSleepMs, releaseGraceMs, type Timing } from './timing.js';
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

/** Receives an error or a delay of renewals, unless the leases are lost or a later renewal has succeeded. */
export type Report = (error: LeaseError, grants: Grant[]) => void;

/** Grant implements {@link Lease}. */
export class Grant implements Lease {
  readonly key: string;
  readonly owner: string;
  readonly epoch: bigint;
  /** When the acquire was sent. */
  readonly sentAt: number;
  /** The lease's own renewals. */
  readonly renewals: Renewals;
  readonly #host: GrantHost;
  /** The end of the lease without its session. */
  #ownEnd: number;
  /** The latest session that a renewal has named. */
  #named: GrantSession | undefined;
  /** The session that is known to extend the lease. */
  #session: GrantSession | undefined;
  /** Renewals up to this number may predate a detachment, so they do not prove an attachment. */
  #detachedAfter = 0;
  /** The end of the grant, which `atLeastMs` can put after `#end`. */
  readonly #grantEnd: number;
  /** Why the lease is not held. Once it is final, it does not change. */
  #fence: FencedError | undefined;
  /** The cluster does not have the lease any more, so there is nothing to release. */
  #ended = false;
  /** The cluster has rejected a request because the lease is lost. */
  #revoked = false;
  readonly #rolledBack: AbortSignal;
  readonly #unsubscribe: () => void;
  #floor: bigint;
  /** A release leaves the key taken until this time. */
  #keepUntil = -Infinity;
  /** Wakes `watchHardDeadline` while work runs, and `resumed` between its runs. */
  #changed: (() => void) | undefined;
  #controller: AbortController | undefined;
  /** Serializes explicit calls. Automatic renewals neither wait for them nor delay them. */
  #last: Promise<void> = Promise.resolve();
  #openCalls = 0;

  constructor(host: GrantHost, granted: Result) {
    this.#host = host;
    this.key = granted.key;
    this.owner = granted.owner;
    this.epoch = granted.epoch;
    this.#floor = granted.forgottenAtEpoch;
    this.sentAt = granted.sentAt;
    this.#ownEnd = host.timing.end(granted);
    this.#grantEnd = granted.sentAt + granted.remainingMs;
    this.renewals = new Renewals(host.timing, granted.sentAt);
    this.#rolledBack = host.client.rolledBack;
    this.#unsubscribe = onAbort(this.#rolledBack, () => this.fence());
  }

  get forgottenAtEpoch(): bigint {
    return this.#floor;
  }
  get held(): boolean {
    return this.fence() === undefined;
  }
  get remainingMs(): number {
    return this.held ? Math.max(0, Math.floor(this.#deadline - this.#now())) : 0;
  }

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
      if (this.#fence?.fenceReason === 'lease_lost') {
        // another request has found that out meanwhile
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
      const result = await this.#host.client.forget({
        ...this.name,
        timeoutMs: Math.ceil(this.#host.timing.window),
        ...options,
      });
      this.#raiseFloor(result);
    }, options.signal);
  }

  async release(options: CallOptions = {}): Promise<void> {
    checkNames(options, ['signal', 'timeoutMs']);
    const limit = new Limit(
      checkTimeout('timeoutMs', options.timeoutMs ?? Infinity),
      options.signal,
    );
    this.stop('lease_released', 'released');
    const released = this.#host.release(this);
    const done = await settled(released, limit.signal);
    limit.end();
    if (!done && !this.#ended) {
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

  // For the holder.

  /** Releases the lease after its work. The holder warns of a failure. */
  dispose(): Promise<void> {
    return this.release({ timeoutMs: releaseGraceMs }).catch(() => {});
  }

  get name(): LeaseName {
    return { key: this.key, owner: this.owner, epoch: this.epoch };
  }
  get attached(): boolean {
    return this.#session !== undefined;
  }

  /** It keeps the key for the rest of the minimum duration of the grant. */
  get releaseRequest(): ReleaseRequest {
    return {
      ...this.name,
      keepMs: Math.min(maxTTLMs, Math.max(0, Math.ceil(this.#keepUntil - this.#now()))),
    };
  }

  /** Whether there is nothing left to release. */
  get ended(): boolean {
    return this.#ended;
  }

  /** Whether the cluster may still extend the lease. */
  get renewable(): boolean {
    return !this.#ended && !this.#revoked;
  }

  /** A release waits for earlier calls, such as a forget, but not beyond the end of the lease. */
  get releasable(): boolean {
    return this.#openCalls === 0 || this.#now() >= this.#end;
  }

  /** When `fence` must be called next. */
  get fenceAt(): number {
    return this.#fence ? Infinity : this.#deadline;
  }

  /** The latest time for the next automatic renewal of the lease itself. */
  get dueAt(): number {
    return this.#host.manual || this.attached ? Infinity : this.renewals.dueAt;
  }

  /** The time until the cluster may expire the lease; negative afterward. */
  get expiresInMs(): number {
    return Math.max(this.#end, this.#grantEnd) - this.#now();
  }

  keepFor(ms: number): void {
    this.#keepUntil = this.#now() + ms * (1 + maxDrift);
  }

  /** Resolves to true once the lease is held, and to false if it ends, its renewal is rejected, or `signal` is aborted. */
  async resumed(signal: AbortSignal): Promise<boolean> {
    while (
      !this.#host.manual &&
      this.fence()?.fenceReason === 'lease_expired_locally' &&
      this.#keptBy.fenceCause !== 'rejected' &&
      !signal.aborted
    ) {
      await settled(
        new Promise<void>((resolve) => {
          this.#changed = resolve;
        }),
        signal,
      );
    }
    return this.held && !signal.aborted;
  }

  /** Calls the holder's `onHardDeadline` once it is due, unless the returned function was called before. */
  watchHardDeadline(): () => void {
    const { onHardDeadline } = this.#host;
    if (!onHardDeadline) {
      return () => {};
    }
    let timer: ReturnType<typeof setTimeout> | undefined;
    const stop = (): void => {
      clearTimeout(timer);
      this.#changed = undefined;
    };
    const schedule = (): void => {
      clearTimeout(timer);
      timer = setTimeout(
        check,
        Math.max(0, Math.min(maxSleepMs, this.#hardDeadline - this.#now())),
      );
    };
    const check = (): void => {
      if (this.#now() < this.#hardDeadline) {
        schedule();
      } else {
        stop();
        onHardDeadline(this);
      }
    };
    this.#changed = schedule;
    schedule();
    return stop;
  }

  /** Reads the clock, fences the lease after a rollback or its deadline, and returns why it is not held. */
  fence(): FencedError | undefined {
    if (this.#rolledBack.aborted) {
      this.#ended = true; // a release could end another grant of the same epoch
      this.#finish('lease_lost', 'rolled_back', this.#rolledBack.reason);
    } else if (!this.#fence && this.#now() >= this.#deadline) {
      this.#setFence('lease_expired_locally', this.#keptBy.fenceCause, this.#keptBy.failure);
    }
    return this.#fence;
  }

  /** Fences the lease permanently. */
  stop(reason: FenceReason, why: FenceCause): void {
    this.fence();
    this.#finish(reason, why);
  }

  /** Resolves when all earlier calls have completed. */
  idle(): Promise<void> {
    return this.#last;
  }

  /** Handles the outcome of a release. */
  released(outcome: Result | LeaseError): void {
    this.#ended ||= !(outcome instanceof LeaseError) || outcome instanceof LostError;
  }

  /** Keeps the time that the session has provided so far, and takes no more until a new renewal attaches the lease. */
  detach(): void {
    this.#ownEnd = this.#end;
    this.#session = undefined;
    this.#detachedAfter = this.renewals.started;
  }

  /** Follows any outcome of a renewal: resumes the lease if it has time again, and wakes the caller of `resumed`. */
  review(): void {
    if (this.#fence?.fenceReason === 'lease_expired_locally' && this.#now() < this.#deadline) {
      this.#fence = undefined; // the epoch has not changed, so nobody else was the owner
    }
    this.#changed?.();
  }

  /** Returns the request of a renewal that is about to be sent, and that attaches the lease to `session`. */
  prepareRenewal(session: GrantSession | undefined): RenewRequest {
    if (session && session !== this.#named) {
      this.#named = session;
      session.add(this);
    }
    return { ...this.name, ttlMs: this.#host.timing.ttlMs, session: session?.id };
  }

  /** Handles the outcome of a renewal, in any order. Returns its error. */
  renewed(
    number: number,
    session: GrantSession | undefined,
    outcome: Result | LeaseError,
  ): LeaseError | undefined {
    // Check the deadline first, so that listeners see any gap in ownership.
    this.fence();
    if (outcome instanceof LostError) {
      this.#lost(outcome);
      return outcome;
    }
    if (
      outcome instanceof LeaseError ||
      outcome.epoch !== this.epoch ||
      outcome.owner !== this.owner
    ) {
      this.renewals.failed(number, { end: this.#end, now: this.#now() });
      return outcome instanceof LeaseError
        ? outcome
        : new OutcomeUnknownError(
            `renew ${JSON.stringify(this.key)}: the response is for a different grant`,
          );
    }
    this.#raiseFloor(outcome);
    this.#ownEnd = Math.max(this.#ownEnd, this.#host.timing.end(outcome));
    this.renewals.succeeded(number, outcome.sentAt);
    if (outcome.session === session?.id && number > this.#detachedAfter) {
      this.#session = session;
    }
    this.review();
    return undefined;
  }

  /** The earliest time at which the cluster may expire the lease. It never decreases. */
  get #end(): number {
    return Math.max(this.#ownEnd, this.#session?.end ?? -Infinity);
  }
  get #keptBy(): Renewals {
    return (this.#session ?? this).renewals;
  }
  get #deadline(): number {
    return this.#host.timing.deadline(this.#end);
  }
  #now(): number {
    return this.#host.client.clock();
  }

  /** It has passed if the key may have another owner, and never comes if the work has released the lease. */
  get #hardDeadline(): number {
    if (this.#ended) {
      return this.#fence?.fenceReason === 'lease_lost' ? -Infinity : Infinity;
    }
    return this.#host.timing.hardDeadline(this.#end);
  }

  #raiseFloor({ forgottenAtEpoch }: Result): void {
    if (forgottenAtEpoch > this.#floor) {
      // responses arrive in any order
      this.#floor = forgottenAtEpoch;
    }
  }

  /** Sets a final fence, unless there is one. */
  #finish(reason: FenceReason, why: FenceCause, cause?: unknown): void {
    if (!this.#fence || this.#fence.fenceReason === 'lease_expired_locally') {
      this.#unsubscribe();
      this.detach();
      this.#named?.giveUp(this);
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
    this.#revoked = true;
    // An evicted lease blocks the key until it expires or is released.
    this.#ended ||= !(record.evicted && record.epoch === this.epoch && record.remainingMs > 0);
    this.stop(
      'lease_lost',
      record.epoch !== this.epoch ? 'superseded' : record.evicted ? 'evicted' : 'expired',
    );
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
    this.#last = new Promise((resolve) => {
      end = resolve;
    });
    this.#openCalls++;
    try {
      if (!(await settled(turn, signal))) {
        throw new UnavailableError(
          `${JSON.stringify(this.key)}: request not sent: an earlier request is still pending`,
          signal?.reason,
        );
      }
      await send();
    } catch (error) {
      if (error instanceof LostError) {
        this.#lost(error);
      }
      throw error;
    } finally {
      this.#openCalls--;
      void turn.then(end);
    }
  }
}

/** Renews leases in one request, and returns the error of each, if any. */
export async function renewAll(
  host: GrantHost,
  grants: Grant[],
  { session, report, ...options }: CallOptions & { session?: GrantSession; report?: Report },
): Promise<(LeaseError | undefined)[]> {
  const now = host.client.clock();
  const numbers = grants.map((grant) => grant.renewals.start(now, grants.length));
  const note = (errors: (LeaseError | undefined)[]): void => {
    const failed = new Map<LeaseError, Grant[]>();
    errors.forEach((error, i) => {
      if (error && !(error instanceof LostError) && grants[i]!.renewals.note(numbers[i]!, error)) {
        grants[i]!.review();
        failed
          .set(error, failed.get(error) ?? [])
          .get(error)!
          .push(grants[i]!);
      }
    });
    failed.forEach((some, error) => report?.(error, some));
  };
  const outcomes = await host.client
    .renewBatch(
      grants.map((grant) => grant.prepareRenewal(session)),
      {
        timeoutMs: Math.ceil(host.timing.window),
        ...options,
        onDelay: (error) => note(grants.map(() => error)),
      },
    )
    .catch((error: LeaseError) => grants.map(() => error));
  const errors = grants.map((grant, i) => grant.renewed(numbers[i]!, session, outcomes[i]!));
  grants.forEach((grant) => host.update(grant));
  note(errors);
  return errors;
}
