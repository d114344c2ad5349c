// The Holder acquires keys and runs the application's work under them. It keeps each lease in a
// Grant. The Renewer extends the grants until they are fenced permanently, and they then pass to
// the Releaser, which frees their keys. An acquire is "abandoned" if it has failed but may have
// been granted; the Releaser frees such a key too.
//
// A Limit combines a timeout and parent signals into one AbortSignal, and its `end` frees its timer
// and listeners. `settled(promise, signal)` waits for the promise, and returns false if the signal
// is aborted first.

import {
  checkAttributes,
  checkKey,
  checkMs,
  checkNames,
  checkOwner,
  checkTTL,
  checkTimeout,
  maxTTLMs,
} from './check.js';
import { Client } from './client.js';
import {
  FencedError,
  HeldError,
  InvalidError,
  LostError,
  RolledBackError,
  UnavailableError,
  isUnserved,
  type LeaseError,
} from './errors.js';
import { Grant, type GrantHost } from './grant.js';
import { randomHex } from './hex.js';
import type { Lease } from './lease.js';
import { Limit, settled, sleep } from './limit.js';
import { Nesting } from './nesting.js';
import { builtin, nodeProcess } from './node.js';
import { Releaser } from './releaser.js';
import { Renewer } from './renewer.js';
import { backoff } from './retry.js';
import { Timing } from './timing.js';
import type { CallOptions } from './types.js';
import { canceled, hold, type Work } from './work.js';

/** Options of a {@link Holder}. */
export interface HolderOptions {
  /** The name of this process. Default: HOST:PID:RANDOM, which is unique. */
  owner?: string | undefined;
  /**
   * How long a lease lasts without a renewal, and so how long a crashed process blocks its keys. An
   * outage of this length minus the margin fences the lease. The default of 10,000 is a good value;
   * below 5000, a failover can fence leases.
   */
  ttlMs?: number | undefined;
  /**
   * With "manual", a lease is tied to the progress of its work, which must call `lease.renew()` at
   * least every third of the TTL. Otherwise it is fenced at its deadline, and the key is free after
   * the TTL. Default: "automatic".
   */
  renewal?: 'automatic' | 'manual';
  /** How long before its expiry a lease is fenced. Default: a fifth of the TTL. */
  marginMs?: number;
  /** Metadata that other clients can read, such as this process's address. */
  attributes?: Record<string, string>;
  /**
   * Called when a renewal has failed, and at least every 2 s while no node serves it. Renewals
   * continue until the leases end.
   */
  onRenewalError?: (error: LeaseError, leases: Lease[]) => void;
  /**
   * Called if work of `run` or `scheduled` is still running half a margin after its lease's
   * deadline, or when the cluster has ended the lease. It is the last chance to stop the work by
   * force, for example with `process.exit`. It is called at most once per run of the work, and is
   * late if the event loop is blocked.
   */
  onHardDeadline?: (lease: Lease) => void;
}

/** Options of every call that acquires a key. */
export interface HoldOptions {
  /**
   * Keeps the key taken for at least this long after the grant, even if this process releases it or
   * crashes: at most the cluster's maximum TTL. An earlier release or shutdown takes effect at that
   * time.
   */
  atLeastMs?: number;
}

/** Options of a wait for a key. */
export interface WaitForOptions extends HoldOptions {
  /** Cancels the wait or the work. */
  signal?: AbortSignal;
  /**
   * How long to wait. Default: Infinity. With `atLeastMs` it is 0, because a host that waited would
   * run the job again after the winner. With the default of Infinity, work that waits for its own
   * key would deadlock, so in Node.js it gets an InvalidError.
   */
  waitMs?: number;
  /** Called with the current owner and the queue position, and again when either changes. */
  onWaiting?: (held: HeldError) => void;
}

/** Options of {@link Holder.run}. */
export interface RunOptions extends WaitForOptions {
  /**
   * Run the work again after a fence, once it has returned: at the same epoch if a renewal resumes
   * the lease, and otherwise after another wait for the key. The result or error of the fenced work
   * is discarded. It cannot be combined with `atLeastMs`.
   */
  reacquire?: boolean;
}

/** Options of {@link Holder.scheduled}. */
export interface ScheduledOptions {
  /**
   * How long a run blocks the others. It must exceed the difference between the hosts' start times,
   * and be less than the period: for example, a minute for an hourly job.
   */
  atLeastMs: number;
  /** Cancels the work. */
  signal?: AbortSignal;
}

export type { Work };

const waitOptions = ['signal', 'waitMs', 'onWaiting', 'atLeastMs'] as const;

/**
 * A Holder renews leases in the background and fences them by its local clock. Use one per process.
 * It keeps the process alive while work of `run` holds a lease. A program that ends with other
 * leases leaves them to expire.
 */
export class Holder {
  /** The owner name of the leases. */
  readonly owner: string;
  readonly #client: Client;
  readonly #options: HolderOptions;
  /** The settings and callbacks that each Grant gets from this holder. */
  readonly #grantHost: GrantHost;
  readonly #renewer: Renewer;
  readonly #releaser: Releaser;
  readonly #nesting = new Nesting();
  /** The active work of `run`, by lease. */
  readonly #runs = new Map<Lease, Promise<unknown>>();
  /** Cancels active work and pending acquires. */
  readonly #cancelWork = new AbortController();
  /** Aborted by `close`, which a shutdown calls last, after it has waited for the releases. */
  readonly #cancelReleases = new AbortController();
  /** Open acquires. Each releases a grant that arrives during a shutdown. */
  readonly #openAcquires = new Set<Promise<unknown>>();
  #shutdown: Promise<Lease[]> | undefined;

  /** The default client is configured by the environment. */
  constructor(client: Client = new Client(), options: HolderOptions = {}) {
    if (typeof client?.acquire !== 'function') {
      throw new InvalidError(
        'client',
        'is not a Client',
        'the first argument, as in new Holder(new Client(), options)',
      );
    }
    checkNames(options, [
      'owner',
      'ttlMs',
      'marginMs',
      'renewal',
      'attributes',
      'onRenewalError',
      'onHardDeadline',
    ]);
    this.owner = checkOwner(options.owner ?? defaultOwner());
    const ttlMs = checkTTL(options.ttlMs ?? 10_000);
    const { marginMs = ttlMs / 5, renewal = 'automatic' } = options;
    if (renewal !== 'automatic' && renewal !== 'manual') {
      throw new InvalidError('renewal', `is ${String(renewal)}`, '"automatic" or "manual"');
    }
    if (typeof marginMs !== 'number' || !(marginMs > 0 && marginMs < ttlMs)) {
      throw new InvalidError(
        'marginMs',
        `is ${String(marginMs)}`,
        `more than 0 and less than the TTL of ${ttlMs}`,
      );
    }

    this.#client = client;
    this.#options = { ...options, attributes: checkAttributes(options.attributes ?? {}) };
    const timing = new Timing(ttlMs, marginMs);
    this.#releaser = new Releaser(client, timing, this.#cancelReleases.signal);
    this.#grantHost = {
      client,
      owner: this.owner,
      timing,
      manual: renewal === 'manual',
      onHardDeadline: options.onHardDeadline,
      update: (grant) => this.#renewer.update(grant),
      release: (grant) => this.#releaser.release(grant),
      stopped: (grant) => {
        this.#renewer.remove(grant);
        this.#releaser.add(grant);
      },
    };
    this.#renewer = new Renewer(this.#grantHost, (error, failed) =>
      this.#reportRenewalError(error, failed),
    );
  }

  /**
   * Acquires a key, or throws a HeldError if it is held, even by this holder. Retries overload
   * rejections until the timeout.
   */
  async acquire(key: string, options: CallOptions & HoldOptions = {}): Promise<Lease> {
    checkNames(options, ['signal', 'timeoutMs', 'atLeastMs']);
    return this.#acquire(key, options);
  }

  /** Acquires a key, waiting in its FIFO queue if it is held. */
  async waitFor(key: string, options: WaitForOptions = {}): Promise<Lease> {
    checkNames(options, waitOptions);
    return this.#waitFor(key, options, [LostError]);
  }

  /**
   * Waits for a key, runs `work` as its owner, and then releases the key. The signal passed to
   * `work` is aborted when the lease is fenced or `options.signal` is aborted. `work` must then
   * stop within the margin.
   *
   * Returns the result of `work` if the lease was held throughout. Otherwise, unless `reacquire` is
   * set, throws a FencedError whose cause is any error from `work`. If the cluster has lost
   * acknowledged state (a RolledBackError), it keeps waiting until an operator has restored a
   * backup into a new one.
   */
  async run<T>(key: string, work: Work<T>, options: RunOptions = {}): Promise<T> {
    checkWork(work);
    checkNames(options, [...waitOptions, 'reacquire']);
    const { reacquire = false, ...wait } = options;
    if (reacquire && wait.atLeastMs) {
      throw new InvalidError(
        'atLeastMs',
        'is set together with reacquire, which would repeat the job',
        'omitted',
      );
    }
    const limit = new Limit(Infinity, options.signal, this.#cancelWork.signal);
    try {
      for (;;) {
        const lease = await this.#waitFor(key, wait, [LostError, RolledBackError]);
        const start = () => hold(lease, work, { stop: limit.signal, resume: reacquire });
        // Start the work in a microtask, after #trackWork has registered it. Otherwise, a
        // `shutdown()` from within the work would release its lease as idle.
        const run = Promise.resolve().then(() => this.#nesting.run(lease, start));
        const outcome = await this.#trackWork(lease, run);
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
   * Wraps a job that every host schedules, so that one host runs it per round. The returned
   * function passes its arguments on, and resolves to undefined if the key is held. Otherwise it
   * behaves like {@link run}.
   *
   *     const job = holder.scheduled('jobs/report', sendReport, { atLeastMs: 60_000 });
   *     cron.schedule('0 * * * *', job);
   */
  scheduled<T, A extends unknown[] = []>(
    key: string,
    work: (signal: AbortSignal, lease: Lease, ...args: A) => T | Promise<T>,
    options: ScheduledOptions,
  ): (...args: A) => Promise<T | undefined> {
    checkKey(key);
    checkWork(work);
    checkNames(options, ['atLeastMs', 'signal']);
    checkMs('atLeastMs', options.atLeastMs, 1, maxTTLMs);
    return async (...args) => {
      let started = false;
      const job: Work<T> = (signal, lease) => {
        started = true;
        return work(signal, lease, ...args);
      };
      try {
        return await this.run(key, job, options);
      } catch (error) {
        if (error instanceof HeldError && !started) {
          return undefined; // another host has this round
        }
        throw error;
      }
    };
  }

  /**
   * Cancels the work of `run`, waits for it, releases all leases and closes the holder. Returns the
   * leases that could not be released in time and are left to expire. Later calls return the same
   * result.
   */
  async shutdown(options: CallOptions = {}): Promise<Lease[]> {
    checkNames(options, ['signal', 'timeoutMs']);
    const timeoutMs = checkTimeout('timeoutMs', options.timeoutMs ?? 10_000);
    this.#shutdown ??= this.#drain(new Limit(timeoutMs, options.signal));
    return this.#shutdown;
  }

  /** Shuts the holder down at the end of an `await using` block. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.shutdown();
  }

  /** Closes the holder without releasing its leases, which are left to expire. */
  close(): void {
    this.#cancelWork.abort(new UnavailableError('the holder is closed'));
    this.#cancelReleases.abort(new UnavailableError('the holder is closed'));
    for (const grant of this.#renewer.grants) {
      grant.stop('holder_closed', 'closed');
    }
  }

  /**
   * Registers work until it ends, and keeps the process alive meanwhile. Node.js would otherwise
   * exit if the work waits only for its signal.
   */
  #trackWork<T>(lease: Lease, run: Promise<T>): Promise<T> {
    this.#runs.set(lease, run);
    this.#renewer.keepAlive = true;
    return run.finally(() => {
      this.#runs.delete(lease);
      this.#renewer.keepAlive = this.#runs.size > 0;
    });
  }

  /** Implements `shutdown`. Returns the leases that may still block their keys. */
  async #drain(limit: Limit): Promise<Lease[]> {
    this.#cancelWork.abort(new UnavailableError('the holder is shutting down'));
    const leases = (): Grant[] => [...this.#renewer.grants, ...this.#releaser.stopped];
    if (!this.#cancelReleases.signal.aborted) {
      // Never release a key whose work is still running.
      const idle = leases().filter((lease) => !this.#runs.has(lease));
      idle.forEach((lease) => lease.stop('lease_released', 'released'));
      this.#releaser.releaseAll(idle);
    }
    try {
      const workEnded = Promise.allSettled([...this.#runs.values(), ...this.#openAcquires]);
      const released = workEnded.then(() => this.#releaser.idle());
      await settled(released, limit.signal);

      const working = [...this.#runs.keys()].find((lease) => lease.held);
      if (working) {
        this.#client.warnings.stillWorking(working.key);
      }
      return leases();
    } finally {
      limit.end();
      this.close();
    }
  }

  /**
   * Waits for a key. After an error in `retriedErrors`, it waits again for the rest of the time.
   */
  async #waitFor(
    key: string,
    options: WaitForOptions,
    retriedErrors: (typeof LostError | typeof RolledBackError)[],
  ): Promise<Grant> {
    const defaultWaitMs = options.atLeastMs ? 0 : Infinity;
    let waitMs = checkTimeout('waitMs', options.waitMs ?? defaultWaitMs);
    if (waitMs === Infinity && options.waitMs === undefined) {
      this.#nesting.check(key); // throws if the calling work holds the key, which would deadlock
    }
    const limit = new Limit(waitMs, options.signal, this.#cancelWork.signal);
    try {
      for (let failures = 0; ; failures++) {
        try {
          return await this.#acquire(key, { ...options, waitMs });
        } catch (error) {
          const retryable = retriedErrors.some((type) => error instanceof type);
          if (!retryable || limit.leftMs === 0) {
            throw error;
          }
          const slept = await sleep(backoff(failures), limit.signal);
          if (!slept) {
            throw error;
          }
        }
        waitMs = limit.leftMs;
      }
    } finally {
      limit.end();
    }
  }

  /** Acquires a key, and registers the acquire so that a shutdown waits for it. */
  #acquire(key: string, options: CallOptions & WaitForOptions): Promise<Grant> {
    const acquire = this.#requestGrant(key, options).finally(() =>
      this.#openAcquires.delete(acquire),
    );
    this.#openAcquires.add(acquire);
    return acquire;
  }

  /**
   * Acquires a key and starts to renew it. If the grant arrives after its own deadline, or after
   * the call was canceled, releases it and throws.
   */
  async #requestGrant(key: string, options: CallOptions & WaitForOptions): Promise<Grant> {
    this.#cancelWork.signal.throwIfAborted();
    const limit = new Limit(Infinity, options.signal, this.#cancelWork.signal);
    try {
      const cleanup = this.#releaser.abandoned(key);
      if (cleanup && !options.waitMs) {
        // An earlier acquire was abandoned, and its grant may still block the key. Spend up to half
        // of the timeout waiting for its release.
        const half = checkTimeout('timeoutMs', options.timeoutMs ?? this.#client.timeoutMs) / 2;
        const cleanupLimit = new Limit(half, limit.signal);
        await settled(cleanup, cleanupLimit.signal);
        // The acquire gets the other half, plus whatever that wait has not used.
        options = { ...options, timeoutMs: Math.ceil(half + cleanupLimit.leftMs) };
        cleanupLimit.end();
      }

      const request = {
        key,
        owner: this.owner,
        ttlMs: this.#grantHost.timing.ttlMs,
        atLeastMs: options.atLeastMs,
        attributes: this.#options.attributes,
      };
      const granted = await this.#client.acquire({
        ...options,
        ...request,
        retryExhausted: true,
        signal: limit.signal,
        // `repeat` resends the acquire, so that the Releaser learns of any grant and frees it.
        onAbandoned: (repeat) => this.#releaser.abandon(request, repeat),
      });

      const grant = new Grant(this.#grantHost, granted);
      if (grant.held && !limit.signal.aborted) {
        grant.keepFor(options.atLeastMs ?? 0);
        this.#renewer.add(grant);
        return grant;
      }

      await grant.dispose();
      if (limit.signal.aborted) {
        throw canceled(key, limit.signal);
      }
      throw new LostError(
        `${JSON.stringify(key)} was granted too late to be used, and was released`,
        granted,
      );
    } finally {
      limit.end();
    }
  }

  #reportRenewalError(error: LeaseError, failed: Grant[]): void {
    const leases = failed.filter((grant) => this.#renewer.grants.has(grant));
    if (leases.length > 0) {
      if (!isUnserved(error)) {
        // Outages have their own warning.
        this.#client.warnings.renewalRejected(leases[0]!.key, error);
      }
      this.#options.onRenewalError?.(error, leases);
    }
  }
}

function defaultOwner(): string {
  const host = builtin('node:os')?.hostname().slice(0, 200) ?? 'browser';
  const pid = nodeProcess().pid ?? 0;
  return `${host}:${pid}:${randomHex(4)}`;
}

function checkWork(work: unknown): void {
  if (typeof work !== 'function') {
    throw new InvalidError('work', `is of type ${typeof work}`, 'a function');
  }
}
