import { AbandonedAcquires } from './abandoned.js';
import { batches } from './batch.js';
import type { Client } from './client.js';
import type { LeaseError } from './errors.js';
import type { Grant } from './grant.js';
import { settled } from './limit.js';
import { ReleaseRetrier, isTransient } from './releaseretrier.js';
import type { Timing } from './timing.js';
import { recovery, type CallOptions, type ReleaseRequest, type Result } from './types.js';

/**
 * Releaser frees the keys that a holder has given up, whether or not a caller still waits for that.
 * A Grant is the local state of a lease. It passes through up to three stages here:
 *
 * 1. Stopped (`add`): the lease has ended locally, but its work may still be running.
 * 2. Being released (`release`, `releaseAll`): the request is retried for a limited time.
 * 3. Overdue: an outage or overload has outlasted that time. Retries continue in the background.
 *
 * The grant is `gone` once the cluster has nothing left to release.
 */
export class Releaser {
  /** The acquires that failed with an unknown outcome, and may have left a grant to release. */
  readonly abandoned: AbandonedAcquires;
  readonly #retrier: ReleaseRetrier;
  /** Leases that are fenced permanently but may still block their keys, oldest first. */
  readonly #stopped = new Set<Grant>();
  /** The releases in progress. */
  readonly #runningReleases = new Map<Grant, Promise<void>>();
  /**
   * Leases whose release has timed out. The cluster's clock pauses in an outage, so they may not
   * have expired there.
   */
  readonly #overdueReleases = new Set<Grant>();

  /** `closed` cancels the requests in progress. */
  constructor(
    readonly client: Client,
    readonly timing: Timing,
    closed: AbortSignal,
  ) {
    this.#retrier = new ReleaseRetrier(timing, closed, {
      count: () => this.#overdueReleases.size + this.abandoned.overdueCount,
      retry: (options) => this.#retryOverdue(options),
    });
    this.abandoned = new AbandonedAcquires(client, this.#retrier);
  }

  /** The leases that the holder has given up, but that may still block their keys. */
  get unreleased(): Grant[] {
    const all = new Set([...this.#stopped, ...this.#overdueReleases]);
    return [...all].filter((grant) => this.#mayBlockKey(grant));
  }

  /** Remembers a stopped lease, so that a shutdown can release or report it. */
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

  /** Resolves when everything that has been started is complete. */
  whenReleasesEnd(): Promise<unknown> {
    return Promise.allSettled([...this.#runningReleases.values(), ...this.abandoned.running]);
  }

  /**
   * Reports whether a lease may still block its key. That can last a TTL beyond its known expiry,
   * because a renewal without a response may have extended it.
   */
  #mayBlockKey(grant: Grant): boolean {
    if (grant.gone) {
      return false;
    }
    const sinceExpiryMs = -grant.expiresInMs;
    return this.#overdueReleases.has(grant) || sinceExpiryMs < this.timing.ttlMs;
  }

  /** Starts stage 2 for a batch of leases. */
  #startRelease(batch: Grant[]): Promise<void> {
    const expiresInMs = Math.max(...batch.map((grant) => grant.expiresInMs));
    const noneWasHeld = batch.every((grant) => grant.releaseIsRecovery);
    const sending = this.#retrier.retryWhileOverloaded(expiresInMs, (options) =>
      this.#sendReleases(batch, noneWasHeld ? { ...options, [recovery]: true } : options),
    );
    const done = sending.finally(() => this.#onReleaseEnded(batch));
    batch.forEach((grant) => this.#runningReleases.set(grant, done));
    done.catch((error: LeaseError) => this.#onReleaseFailed(batch, error));
    return done;
  }

  #onReleaseEnded(batch: Grant[]): void {
    batch.forEach((grant) => this.#runningReleases.delete(grant));
    batch.filter((grant) => grant.gone).forEach((grant) => this.#stopped.delete(grant));
  }

  #onReleaseFailed(batch: Grant[], error: LeaseError): void {
    for (const grant of batch) {
      grant.releaseIsRecovery = true;
    }
    this.client.warnings.notReleased(batch[0]!.key, error);
    if (isTransient(error)) {
      batch.forEach((grant) => this.#overdueReleases.add(grant));
      void this.#retrier.runOverdueLoop();
    }
  }

  #retryOverdue(options: CallOptions): Promise<unknown> {
    const releases = [...batches(this.#overdueReleases)].map((batch) =>
      this.#retryOverdueReleases(batch, options),
    );
    return Promise.all([...releases, this.abandoned.retryOverdue(options)]);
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
      // There is one request, or none if all leases are gone already.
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
}
