// A lease passes through three parts of the Holder. The Acquirer obtains it, the Renewer extends it
// until it is fenced permanently, and the Releaser frees its key. A Grant is its local state.
//
// A lease is "fenced" while this process must not act as its owner. After a missed deadline, a
// renewal can still resume it. After a loss or a release, the fence is permanent.

import { Acquirer, type HoldOptions, type WaitForOptions } from './acquirer.js';
import { isCancellation } from './cancellation.js';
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
  LeaseError,
  LostError,
  RolledBackError,
  UnavailableError,
  isUnserved,
} from './errors.js';
import type { Grant, GrantHost } from './grant.js';
import { randomHex } from './hex.js';
import type { Lease } from './lease.js';
import { Limit, settled, sleep } from './limit.js';
import { Nesting } from './nesting.js';
import { builtin, nodeProcess } from './node.js';
import { Releaser } from './releaser.js';
import { renewAll } from './renewall.js';
import { Renewer } from './renewer.js';
import { RunningWork } from './running.js';
import { Timing } from './timing.js';
import type { CallOptions } from './types.js';
import { hold, type Work } from './work.js';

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

/** Options of {@link Holder.run}. */
export interface RunOptions extends WaitForOptions {
  /**
   * Run the work again after a fence, once it has returned: at the same epoch if a renewal resumes
   * the lease, and otherwise after another wait for the key. The result or error of the fenced work
   * is discarded. It cannot be combined with `atLeastMs`.
   *
   * The holder's shutdown is then the normal end of `run`, which resolves to undefined unless the
   * work returns a result, or throws an error of its own.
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

export type { HoldOptions, WaitForOptions, Work };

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
  readonly #onHardDeadline: HolderOptions['onHardDeadline'];
  readonly #acquirer: Acquirer;
  readonly #renewer: Renewer;
  readonly #releaser: Releaser;
  /** Detects work that waits for its own key. */
  readonly #nesting = new Nesting();
  /** Lets a shutdown wait for the work of `run`. */
  readonly #running: RunningWork;
  /** Cancels active work and pending acquires. */
  readonly #cancelWork = new AbortController();
  /** Aborted by `close`, which a shutdown calls last, after it has waited for the releases. */
  readonly #closed = new AbortController();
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
    this.#onHardDeadline = options.onHardDeadline;
    const timing = new Timing(ttlMs, marginMs);
    this.#releaser = new Releaser(client, timing, this.#closed.signal);
    const grantHost = this.#newGrantHost(timing, renewal);
    this.#renewer = new Renewer(grantHost, (error, failed) =>
      this.#reportRenewalError(error, failed),
    );
    this.#running = new RunningWork(this.#renewer);
    this.#acquirer = new Acquirer({
      grantHost,
      attributes: this.#options.attributes,
      nesting: this.#nesting,
      abandoned: this.#releaser.abandoned,
      stopping: this.#cancelWork.signal,
      acquired: (grant) => this.#renewer.add(grant),
    });
  }

  /** Returns what each Grant knows of this holder: its settings, and callbacks into its parts. */
  #newGrantHost(timing: Timing, renewal: 'automatic' | 'manual'): GrantHost {
    const host: GrantHost = {
      client: this.#client,
      owner: this.owner,
      timing,
      manual: renewal === 'manual',
      // The lease is to be renewed now, as for `lease.renew()`.
      renew: (grants, limits) => renewAll(host, grants, limits),
      // A renewal of the lease has ended, which changes when the next one is due.
      update: (grant) => this.#renewer.update(grant),
      // The lease is fenced permanently, so it passes from the Renewer to the Releaser.
      stopped: (grant) => {
        this.#renewer.remove(grant);
        this.#releaser.add(grant);
      },
      // The key of a stopped lease is to be freed.
      release: (grant) => this.#releaser.release(grant),
    };
    return host;
  }

  /**
   * Acquires a key, or throws a HeldError if it is held, even by this holder. Retries overload
   * rejections until the timeout.
   */
  async acquire(key: string, options: CallOptions & HoldOptions = {}): Promise<Lease> {
    checkNames(options, ['signal', 'timeoutMs', 'atLeastMs']);
    return unsupervised(await this.#acquirer.acquire(key, options));
  }

  /** Acquires a key, waiting in its FIFO queue if it is held. */
  async waitFor(key: string, options: WaitForOptions = {}): Promise<Lease> {
    checkNames(options, waitOptions);
    const retriedErrors = [LostError]; // a grant that was lost before its use
    return unsupervised(await this.#acquirer.waitFor(key, options, retriedErrors));
  }

  /**
   * Waits for a key, runs `work` as its owner, and then releases the key. The signal passed to
   * `work` is aborted when the lease is fenced or `options.signal` is aborted. `work` must then
   * stop within the margin.
   *
   * Returns the result of `work` if the lease was held throughout. Otherwise, unless `reacquire` is
   * set, throws a FencedError whose cause is any error from `work`.
   *
   * A RolledBackError, which means that the cluster has lost acknowledged state, does not end the
   * wait for the key. It continues until an operator has restored a backup into a new cluster.
   *
   * With `reacquire`, it resolves to undefined if `shutdown` or `close` ends the wait or cancels
   * the work, or came before the call. Without it, the cancellation is an error.
   */
  run<T>(key: string, work: Work<T>, options?: RunOptions & { reacquire?: false }): Promise<T>;
  run<T>(key: string, work: Work<T>, options: RunOptions): Promise<T | undefined>;
  async run<T>(key: string, work: Work<T>, options: RunOptions = {}): Promise<T | undefined> {
    checkWork(work);
    checkNames(options, [...waitOptions, 'reacquire']);
    if (options.reacquire && options.atLeastMs) {
      throw new InvalidError(
        'atLeastMs',
        'is set together with reacquire, which would repeat the job',
        'omitted',
      );
    }
    return this.#run(key, work, options, { endsQuietly: Boolean(options.reacquire) });
  }

  /** Implements `run`. With `endsQuietly`, being canceled by the holder's end is not an error. */
  async #run<T>(
    key: string,
    work: Work<T>,
    { reacquire = false, ...wait }: RunOptions,
    { endsQuietly }: { endsQuietly: boolean },
  ): Promise<T | undefined> {
    const retriedErrors = [LostError, RolledBackError];
    const stopping = this.#cancelWork.signal;
    // limit.signal is aborted by the caller's signal, or by a shutdown.
    const limit = new Limit(Infinity, wait.signal, stopping);
    let waiting = true;
    try {
      for (;;) {
        const lease = await this.#acquirer.waitFor(key, wait, retriedErrors);
        waiting = false;
        const outcome = await this.#hold(lease, work, { stop: limit.signal, resume: reacquire });
        if (!(outcome instanceof FencedError)) {
          return outcome.value;
        }
        // An election discards a fenced term, unless `close` has fenced it: then the FencedError
        // may carry an error with which the work has reacted to the shutdown.
        const discarded = reacquire && outcome.fenceCause !== 'closed';
        if (!discarded || (wait.signal?.aborted && !stopping.aborted)) {
          throw outcome;
        }
        waiting = true;
      }
    } catch (error) {
      // A canceled wait throws whatever describes its last attempt.
      const canceled = waiting
        ? error instanceof LeaseError && !(error instanceof InvalidError)
        : isCancellation(error, [stopping.reason, limit.signal.reason]);
      if (!endsQuietly || !stopping.aborted || !canceled) {
        throw error;
      }
      await sleep(0); // a caller that loops must not starve the work that is still stopping
      return undefined;
    } finally {
      limit.end();
    }
  }

  /**
   * Runs the work and releases the lease. It returns a FencedError instead of throwing it, so that
   * a fence is distinct from an error that the work throws.
   */
  #hold<T>(
    lease: Grant,
    work: Work<T>,
    options: { stop: AbortSignal; resume: boolean },
  ): Promise<{ value: T } | FencedError> {
    // #running lets a shutdown wait for the work, and #nesting detects work that waits for its key.
    return this.#running.run(lease, () =>
      this.#nesting.run(lease, () =>
        hold(lease, work, { ...options, onHardDeadline: this.#onHardDeadline }),
      ),
    );
  }

  /**
   * Wraps a job that every host schedules, so that one host runs it per round. The returned
   * function passes its arguments on, and resolves to undefined if the key is held, or if the
   * holder's shutdown prevents or cancels the job. Otherwise it behaves like {@link run}.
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
        return await this.#run(key, job, options, { endsQuietly: true });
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
   *
   * A lease from `acquire` or `waitFor` is fenced immediately, but its key stays taken for the
   * margin, in which its work must stop. To free the key sooner, release the lease first.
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
    this.#closed.abort(new UnavailableError('the holder is closed'));
    for (const grant of this.#renewer.grants) {
      grant.stop('holder_closed', 'closed'); // the fenceReason and fenceCause of its FencedError
    }
  }

  /** Implements `shutdown`. Returns the leases that may still block their keys. */
  async #drain(limit: Limit): Promise<Lease[]> {
    this.#cancelWork.abort(new UnavailableError('the holder is shutting down'));
    // Those that are being renewed, and those that have ended here but are not released yet.
    const unreleased = (): Grant[] => [...this.#renewer.grants, ...this.#releaser.unreleased];
    if (!this.#closed.signal.aborted) {
      // Never release a key whose work is still running.
      const unused = unreleased().filter((lease) => !this.#running.uses(lease));
      for (const lease of unused) {
        lease.stop('lease_released', 'released'); // the fenceReason and fenceCause, as in `close`
      }
      this.#releaser.releaseAll(unused);
    }
    try {
      // Runs and acquires release their own leases as they end, so wait for them first.
      const workEnded = Promise.allSettled([
        ...this.#running.pendingRuns,
        ...this.#acquirer.pendingAcquires,
      ]);
      const released = workEnded.then(() => this.#releaser.whenReleasesEnd());
      await settled(released, limit.signal);

      const working = this.#running.leases.find((lease) => lease.held);
      if (working) {
        this.#client.warnings.stillWorking(working.key);
      }
      return unreleased();
    } finally {
      limit.end();
      this.close();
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

/** Returns a lease to the application, whose work under it the holder cannot see. */
function unsupervised(grant: Grant): Lease {
  grant.unsupervised = true;
  return grant;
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
