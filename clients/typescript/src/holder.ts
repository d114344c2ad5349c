import { batches } from './batch.js';
import { checkAttributes, checkNames, checkOwner, checkTTL, checkTimeout } from './check.js';
import type { Client } from './client.js';
import { FencedError, InvalidError, LostError, RolledBackError, UnavailableError, isUnserved, type HeldError, type LeaseError } from './errors.js';
import type { Lease } from './lease.js';
import { Limit, settled, sleep } from './limit.js';
import { backoff } from './retry.js';
import { Schedule } from './schedule.js';
import { Session, renewAll, type SessionHost } from './session.js';
import { Timing } from './timing.js';
import type { CallOptions } from './types.js';

/** Options of a {@link Holder}. */
export interface HolderOptions {
  /** The name of this process. Make it unique, for example by including the host name. */
  owner: string;
  /**
   * How long a lease lasts without a renewal, and so how long a crashed process blocks its keys. An outage of
   * this length minus the margin fences the lease. 10,000 is a good value; below 7000, a leader change
   * occasionally fences leases.
   */
  ttlMs: number;
  /** How long before its expiry a lease is fenced. Default: a fifth of the TTL. */
  marginMs?: number;
  /** Metadata that other clients can read, such as this process's address. */
  attributes?: Record<string, string>;
  /** Called when a renewal has failed, and at least every 2 s while no node serves it. Renewals continue until the leases end. */
  onRenewalError?: (error: LeaseError, leases: Lease[]) => void;
}

/** Options of every call that acquires a key. */
export interface HoldOptions {
  /**
   * Keeps the key taken for at least this long after the grant, even if this process releases it or crashes:
   * at most the cluster's maximum TTL. An earlier release or shutdown only stops the renewals, and the lease expires.
   */
  atLeastMs?: number;
}

/** Options of a wait for a key. */
export interface WaitForOptions extends HoldOptions {
  /** Cancels the wait or the work. */
  signal?: AbortSignal;
  /** How long to wait. Default: Infinity. */
  waitMs?: number;
  /** Called with the current owner and the queue position, and again when either changes. */
  onWaiting?: (held: HeldError) => void;
}

/** Options of {@link Holder.run}. */
export interface RunOptions extends WaitForOptions {
  /**
   * Run the work again after a fence, once it has returned: at the same epoch if a renewal resumes the
   * lease, and otherwise after another wait for the key. The result or error of the fenced work is discarded.
   */
  reacquire?: boolean;
}

/** What {@link Holder.run} runs while it holds a lease. */
export type Work<T> = (signal: AbortSignal, lease: Lease) => T | Promise<T>;

/** The timeout for releasing a lease after its work returns. */
const releaseMs = 3000;
const waitOptions = ['signal', 'waitMs', 'onWaiting', 'atLeastMs'] as const;

/**
 * A Holder renews leases in the background and fences them by its local clock. Use one per process. It keeps
 * the process alive while it has leases.
 */
export class Holder {
  readonly #client: Client;
  readonly #options: HolderOptions;
  readonly #host: SessionHost;
  readonly #schedule: Schedule;
  /** The active work of `run`, by lease. */
  readonly #runs = new Map<Lease, Promise<unknown>>();
  /** Cancels active work and pending acquires. */
  readonly #stopping = new AbortController();
  readonly #closing = new AbortController();
  /** Open acquires. Each releases a grant that arrives during a shutdown. */
  readonly #acquires = new Set<Promise<unknown>>();
  #shutdown: Promise<Lease[]> | undefined;

  constructor(client: Client, options: HolderOptions) {
    checkNames(options, ['owner', 'ttlMs', 'marginMs', 'attributes', 'onRenewalError']);
    checkOwner(options.owner);
    const ttlMs = checkTTL(options.ttlMs);
    const { marginMs = ttlMs / 5 } = options;
    if (typeof marginMs !== 'number' || !(marginMs > 0 && marginMs < ttlMs)) {
      throw new InvalidError('marginMs', `is ${String(marginMs)}`, `more than 0 and less than the TTL of ${ttlMs}`);
    }
    this.#client = client;
    this.#options = { ...options, attributes: checkAttributes(options.attributes ?? {}) };
    const timing = new Timing(ttlMs, marginMs);
    this.#schedule = new Schedule(client.clock, timing, (batch) => this.#renew(batch));
    this.#host = { client, timing, wake: (s) => this.#schedule.wake(s), ended: (s) => this.#schedule.remove(s) };
  }

  /**
   * Acquires a key, or throws a HeldError if it is held, even by this holder. Retries overload rejections
   * until the timeout.
   */
  async acquire(key: string, options: CallOptions & HoldOptions = {}): Promise<Lease> {
    checkNames(options, ['signal', 'timeoutMs', 'atLeastMs']);
    return this.#acquire(key, options);
  }

  /** Acquires a key, waiting in its FIFO queue if it is held. */
  async waitFor(key: string, options: WaitForOptions = {}): Promise<Lease> {
    checkNames(options, waitOptions);
    return this.#waitFor(key, options);
  }

  /**
   * Waits for a key, runs `work` as its owner, and then releases the key. The signal passed to `work` is
   * aborted when the lease is fenced or `options.signal` is aborted. `work` must then stop within the margin.
   *
   * Returns the result of `work` if the lease was held throughout. Otherwise, unless `reacquire` is set,
   * throws a FencedError whose cause is any error from `work`. After a rollback, waits until a restore has
   * replaced the cluster.
   */
  async run<T>(key: string, work: Work<T>, options: RunOptions = {}): Promise<T> {
    if (typeof work !== 'function') {
      throw new InvalidError('work', `is of type ${typeof work}`, 'a function');
    }
    checkNames(options, [...waitOptions, 'reacquire']);
    const { reacquire = false, ...wait } = options;
    const limit = new Limit(Infinity, options.signal, this.#stopping.signal);
    try {
      for (;;) {
        const lease = await this.#campaign(key, wait);
        const run = hold(lease, work, { stop: limit.signal, resume: reacquire });
        this.#runs.set(lease, run);
        const outcome = await run.finally(() => this.#runs.delete(lease));
        if (!(outcome instanceof FencedError)) {
          return outcome.value;
        }
        if (!reacquire || limit.signal.aborted) {
          throw outcome;
        }
      }
    } finally {
      limit.end();
    }
  }

  /**
   * Cancels the work of `run`, waits for it, releases all leases and closes the holder. Returns the leases
   * that could not be released in time and are left to expire. Later calls return the same result.
   */
  async shutdown(options: CallOptions = {}): Promise<Lease[]> {
    checkNames(options, ['signal', 'timeoutMs']);
    const timeoutMs = checkTimeout('timeoutMs', options.timeoutMs ?? 10_000);
    this.#shutdown ??= this.#drain(new Limit(timeoutMs, options.signal));
    return this.#shutdown;
  }

  /** Closes the holder without releasing its leases, which are left to expire. */
  close(): void {
    this.#stopping.abort(new UnavailableError('the holder is closed'));
    this.#closing.abort(new UnavailableError('the holder is closed'));
    for (const session of this.#schedule.sessions) {
      session.stop('holder_closed', 'closed');
    }
  }

  async #drain(limit: Limit): Promise<Lease[]> {
    this.#stopping.abort(new UnavailableError('the holder is shutting down'));
    const leases = [...this.#schedule.sessions];
    const kept = new Set(leases.filter((lease) => lease.kept));
    // Never release a key whose work is still running.
    const idle = leases.filter((lease) => !this.#runs.has(lease));
    idle.forEach((lease) => lease.stop('lease_released', 'released'));
    const released = [...batches(idle.filter((lease) => !kept.has(lease)))].map((batch) => this.#release(batch, limit));
    try {
      await settled(Promise.allSettled([...released, ...this.#runs.values(), ...this.#acquires]), limit.signal);
      return leases.filter((lease) => !lease.ended && !kept.has(lease));
    } finally {
      limit.end();
      this.close();
    }
  }

  async #waitFor(key: string, options: WaitForOptions): Promise<Session> {
    for (;;) {
      try {
        return await this.#acquire(key, { ...options, waitMs: options.waitMs ?? Infinity });
      } catch (error) {
        if (!(error instanceof LostError) || options.signal?.aborted) {
          throw error;
        }
      }
    }
  }

  /** Like `waitFor`, but keeps waiting while the cluster is rolled back. */
  async #campaign(key: string, options: WaitForOptions): Promise<Session> {
    const limit = new Limit(checkTimeout('waitMs', options.waitMs ?? Infinity), options.signal, this.#stopping.signal);
    try {
      for (let rest = options, failures = 0; ; rest = { ...options, waitMs: limit.leftMs }) {
        try {
          return await this.#waitFor(key, rest);
        } catch (error) {
          if (!(error instanceof RolledBackError) || !(await sleep(backoff(failures++), limit.signal))) {
            throw error;
          }
        }
      }
    } finally {
      limit.end();
    }
  }

  #acquire(key: string, options: CallOptions & WaitForOptions): Promise<Session> {
    const acquire = this.#open(key, options).finally(() => this.#acquires.delete(acquire));
    this.#acquires.add(acquire);
    return acquire;
  }

  async #open(key: string, options: CallOptions & WaitForOptions): Promise<Session> {
    const limit = new Limit(Infinity, options.signal, this.#stopping.signal);
    try {
      const { owner, ttlMs, attributes = {} } = this.#options;
      const granted = await this.#client.acquire({ ...options, key, owner, ttlMs, attributes, retryExhausted: true, signal: limit.signal });
      const session = new Session(this.#host, granted);
      if (session.held && !this.#stopping.signal.aborted) {
        session.keepFor(options.atLeastMs ?? 0);
        this.#schedule.add(session, granted.sentAt);
        return session;
      }
      await session.release({ timeoutMs: releaseMs }).catch(() => {}); // on failure, it expires
      throw new LostError(`${JSON.stringify(key)} was granted too late to be used, and was released`, granted);
    } finally {
      limit.end();
    }
  }

  #renew(batch: Session[]): Promise<unknown> {
    return renewAll(this.#host, batch, { signal: this.#closing.signal }, (error, failed) => this.#report(error, failed));
  }

  #report(error: LeaseError, failed: Session[]): void {
    const leases = failed.filter((session) => this.#schedule.sessions.has(session));
    if (leases.length > 0) {
      if (!isUnserved(error)) { // outages have their own warning
        this.#client.warnings.renewalRejected(leases[0]!.key, error);
      }
      this.#options.onRenewalError?.(error, leases);
    }
  }

  async #release(batch: Session[], limit: Limit): Promise<void> {
    await Promise.all(batch.map((session) => session.idle()));
    const outcomes = await this.#client.releaseBatch(batch.map((session) => session.name), { timeoutMs: Math.ceil(limit.leftMs), signal: limit.signal }).catch(() => []);
    outcomes.forEach((outcome, i) => batch[i]!.released(outcome));
  }
}

/** Runs `work`, with `resume` again whenever the lease is resumed, and releases the lease. */
async function hold<T>(lease: Session, work: Work<T>, { stop, resume }: { stop: AbortSignal; resume: boolean }): Promise<{ value: T } | FencedError> {
  try {
    for (;;) {
      const outcome = await workOnce(lease, work, stop);
      if (!(outcome instanceof FencedError && resume && await lease.resumed(stop))) {
        return outcome;
      }
    }
  } finally {
    await lease.release({ timeoutMs: releaseMs }).catch(() => {}); // on failure, it expires
  }
}

/** Returns the fence instead of throwing it, because `work` may throw that of another lease. */
async function workOnce<T>(lease: Lease, work: Work<T>, stop: AbortSignal): Promise<{ value: T } | FencedError> {
  const held = lease.signal;
  const limit = new Limit(Infinity, held, stop);
  const [outcome] = await Promise.allSettled([(async () => work(limit.signal, lease))()]);
  limit.end();
  void lease.held; // aborts the signal if its timer is late
  const fence = held.reason as FencedError | undefined;
  const thrown: unknown = outcome.status === 'rejected' ? outcome.reason : undefined;
  if (fence && fence.fenceCause !== 'released') {
    return new FencedError(lease.key, lease.epoch, fence.fenceReason, fence.fenceCause, thrown === fence ? fence.cause : thrown ?? fence.cause);
  }
  if (outcome.status === 'rejected') {
    throw thrown;
  }
  return outcome;
}
