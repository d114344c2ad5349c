// A Grant is the local state of a lease. It is `gone` once the cluster has nothing left to
// release.
//
// An acquire is idempotent: repeating it with the same request ID returns the same grant. So to
// clean up an acquire whose response never arrived, the releaser repeats it, which reveals the
// epoch, and then releases that lease.
//
// A Limit combines a timeout and parent signals into one AbortSignal, and its `end` frees its timer
// and listeners.

import { batches } from './batch.js';
import type { AcquireOptions, Client } from './client.js';
import { HeldError, LostError, isUnserved, rejectionWithDelay, type LeaseError } from './errors.js';
import type { Grant } from './grant.js';
import { Limit, configureTimer, settled, sleep } from './limit.js';
import { backoff, requestedDelay } from './retry.js';
import { releaseGraceMs, type Timing } from './timing.js';
import type { CallOptions, ReleaseRequest, Result } from './types.js';

/** Overdue releases are retried in rounds. The process can exit in the pause before each. */
const roundMs = 5000;
const pauseMs = 250;
/**
 * The limit on abandoned acquires that are retried throughout an outage. The earliest are kept,
 * because those sent after the cluster became unreachable cannot have been granted.
 */
const maxOverdueAcquires = 1000;

/**
 * Releaser frees the keys that a holder has given up, whether or not a caller still waits for that.
 * It has two jobs:
 *
 * - It releases leases.
 * - It cleans up abandoned acquires, which may have been granted although their caller has left.
 *
 * Both keep the process alive for a limited time. If an outage lasts longer, they become overdue,
 * and `#runOverdueLoop` continues without preventing an exit.
 */
export class Releaser {
  /** Leases that are fenced permanently but may still block their keys, oldest first. */
  readonly #stopped = new Set<Grant>();
  /** The releases in progress. */
  readonly #runningReleases = new Map<Grant, Promise<void>>();
  /** The abandoned acquires that are being cleaned up, by key. */
  readonly #acquireCleanups = new Map<string, Promise<unknown>>();
  /**
   * Leases whose release has timed out. The cluster's clock pauses in an outage, so they may not
   * have expired there.
   */
  readonly #overdueReleases = new Set<Grant>();
  /** For each key, the `repeatAndRelease` of the first acquire whose cleanup has timed out. */
  readonly #overdueAcquires = new Map<string, (options: CallOptions) => Promise<void>>();
  #overdueLoopRunning = false;

  /** `closed` cancels the requests in progress. */
  constructor(
    readonly client: Client,
    readonly timing: Timing,
    readonly closed: AbortSignal,
  ) {}

  /** The leases that the holder has given up, but that may still block their keys. */
  get stopped(): Grant[] {
    const all = new Set([...this.#stopped, ...this.#overdueReleases]);
    return [...all].filter((grant) => this.#mayBlockKey(grant));
  }

  /** Remembers a lease for the shutdown. Its work may still be running. */
  add(grant: Grant): void {
    this.#stopped.add(grant);
    // Drop old entries, so that the set does not grow forever.
    for (const oldest of this.#stopped) {
      if (this.#mayBlockKey(oldest)) {
        break;
      }
      this.#stopped.delete(oldest);
    }
  }

  /** Releases a lease, unless that is in progress. */
  release(grant: Grant): Promise<void> {
    return this.#runningReleases.get(grant) ?? this.#startRelease([grant]);
  }

  /** Starts to release leases in batches. */
  releaseAll(grants: Grant[]): void {
    for (const batch of batches(grants.filter((grant) => !this.#runningReleases.has(grant)))) {
      void this.#startRelease(batch);
    }
  }

  /**
   * Repeats an acquire whose outcome is unknown, and releases its grant. If an earlier attempt
   * arrives after that, its request ID has been used, so it cannot take the key.
   */
  abandon(request: AcquireOptions, repeat: (options: CallOptions) => Promise<Result>): void {
    if (this.closed.aborted) {
      return;
    }
    const repeatAndRelease = async (options: CallOptions): Promise<void> => {
      const { key, owner, epoch } = await repeat(options);
      await this.client.release({ key, owner, epoch, ...options });
    };
    const durationMs = Math.max(request.ttlMs, request.atLeastMs ?? 0);
    const done = this.#retryWhileOverloaded(durationMs, repeatAndRelease).catch(
      (error: LeaseError) => {
        const hasCapacity =
          !this.#overdueAcquires.has(request.key) &&
          this.#overdueAcquires.size < maxOverdueAcquires;
        if (isTransient(error) && hasCapacity) {
          this.#overdueAcquires.set(request.key, repeatAndRelease);
          void this.#runOverdueLoop();
        }
        const nothingToRelease = error instanceof HeldError || error instanceof LostError;
        if (!nothingToRelease && !this.closed.aborted) {
          this.client.warnings.notReleased(request.key, error);
        }
      },
    );

    // A key's entry covers all its abandoned acquires, and is removed when the last has ended.
    const all = Promise.allSettled([this.#acquireCleanups.get(request.key), done]).then(() => {
      if (this.#acquireCleanups.get(request.key) === all) {
        this.#acquireCleanups.delete(request.key);
      }
    });
    this.#acquireCleanups.set(request.key, all);
  }

  /** Returns a promise for the end of the abandoned acquires of `key`, if there are any. */
  abandoned(key: string): Promise<unknown> | undefined {
    return this.#acquireCleanups.get(key);
  }

  /** Resolves when everything that has been started is complete. */
  idle(): Promise<unknown> {
    return Promise.allSettled([
      ...this.#runningReleases.values(),
      ...this.#acquireCleanups.values(),
    ]);
  }

  /**
   * Reports whether a lease may still block its key. That can last a TTL beyond its known expiry,
   * because a renewal without a response may have extended it.
   */
  #mayBlockKey(grant: Grant): boolean {
    return (
      !grant.gone && (this.#overdueReleases.has(grant) || grant.expiresInMs > -this.timing.ttlMs)
    );
  }

  /** Starts to release a batch. If an outage or an overload outlasts that, it becomes overdue. */
  #startRelease(batch: Grant[]): Promise<void> {
    const expiresInMs = Math.max(...batch.map((grant) => grant.expiresInMs));
    const sending = this.#retryWhileOverloaded(expiresInMs, (options) =>
      this.#sendReleases(batch, options),
    );
    const done = sending.finally(() => {
      batch.forEach((grant) => this.#runningReleases.delete(grant));
      batch.filter((grant) => grant.gone).forEach((grant) => this.#stopped.delete(grant));
    });
    done.catch((error: LeaseError) => {
      this.client.warnings.notReleased(batch[0]!.key, error);
      if (isTransient(error)) {
        batch.forEach((grant) => this.#overdueReleases.add(grant));
        void this.#runOverdueLoop();
      }
    });
    batch.forEach((grant) => this.#runningReleases.set(grant, done));
    return done;
  }

  /** Retries until the cluster responds or the holder is closed. */
  async #runOverdueLoop(): Promise<void> {
    if (this.#overdueLoopRunning) {
      return;
    }
    this.#overdueLoopRunning = true;
    while (this.#overdueReleases.size + this.#overdueAcquires.size > 0 && !this.closed.aborted) {
      await new Promise((resolve) => {
        configureTimer(setTimeout(resolve, pauseMs), { keepAlive: false });
      });
      // An open request keeps Node.js running, so the process can exit only while all its holders
      // pause at once. To align their pauses, each round ends at a multiple of `roundMs`.
      const options = {
        timeoutMs: Math.ceil(roundMs - (performance.now() % roundMs)),
        signal: this.closed,
      };
      const releases = [...batches(this.#overdueReleases)].map((batch) =>
        this.#retryOverdueReleases(batch, options),
      );
      await Promise.all([...releases, this.#retryOverdueAcquires(options)]);
    }
    this.#overdueLoopRunning = false;
  }

  /** Repeats the overdue acquires in turn. A transient error leaves the rest to the next round. */
  async #retryOverdueAcquires(options: CallOptions): Promise<void> {
    for (const [key, repeatAndRelease] of this.#overdueAcquires) {
      try {
        await repeatAndRelease(options);
      } catch (error) {
        if (isTransient(error as LeaseError)) {
          return;
        }
      }
      this.#overdueAcquires.delete(key);
    }
  }

  /** Repeats overdue releases. They stay overdue only after a transient error. */
  async #retryOverdueReleases(batch: Grant[], options: CallOptions): Promise<void> {
    try {
      await this.#sendReleases(batch, options);
    } catch (error) {
      if (isTransient(error as LeaseError)) {
        return;
      }
    }
    batch.forEach((grant) => this.#overdueReleases.delete(grant));
  }

  /** Releases the leases after their earlier calls have ended. Throws if any is not released. */
  async #sendReleases(batch: Grant[], options: CallOptions): Promise<void> {
    await settled(Promise.all(batch.map((grant) => grant.idle())), options.signal);
    const unreleased = batch.filter((grant) => !grant.gone);
    const requests = unreleased.map((grant) => grant.releaseRequest);

    let outcomes: (Result | LeaseError)[];
    if (requests.length > 1) {
      outcomes = await this.client.releaseBatch(requests, options);
    } else {
      const releaseOne = (request: ReleaseRequest) =>
        this.client.release({ ...request, ...options }).catch((error: LeaseError) => error);
      outcomes = await Promise.all(requests.map(releaseOne));
    }

    outcomes.forEach((outcome, i) => unreleased[i]!.onReleaseResult(outcome));
    const failure = outcomes.find((_, i) => !unreleased[i]!.gone);
    if (failure) {
      throw failure;
    }
  }

  /**
   * Calls `send` again after overload rejections. The client retries the other transient errors.
   */
  async #retryWhileOverloaded(
    expiresInMs: number,
    send: (options: CallOptions) => Promise<void>,
  ): Promise<void> {
    // Work can end after the holder was closed. Its release still gets a short time.
    const limit = this.closed.aborted
      ? new Limit(releaseGraceMs)
      : new Limit(this.timing.releaseTimeoutMs(expiresInMs), this.closed);
    try {
      for (let failures = 0; ; failures++) {
        try {
          return await send({ timeoutMs: Math.ceil(limit.leftMs), signal: limit.signal });
        } catch (error) {
          const rejection = rejectionWithDelay(error);
          if (!rejection) {
            throw error;
          }
          const delayMs = Math.max(backoff(failures), requestedDelay(rejection));
          const slept = await sleep(delayMs, limit.signal);
          if (!slept) {
            throw error;
          }
        }
      }
    } finally {
      limit.end();
    }
  }
}

/** Reports whether `error` is due to an outage or an overload. */
function isTransient(error: LeaseError): boolean {
  return error.retryAfterMs > 0 || isUnserved(error);
}
