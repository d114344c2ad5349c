import type { AcquireOptions, RepeatAcquire } from './acquire.js';
import type { Client } from './client.js';
import { HeldError, LostError, type LeaseError } from './errors.js';
import { isTransient, type ReleaseRetrier } from './releaseretrier.js';
import type { CallOptions } from './types.js';

// An acquire is "abandoned" if its caller has left without learning the outcome, for example after
// a timeout. It may have been granted, and would then block its key although nobody uses it.

/**
 * The limit on abandoned acquires that are retried throughout an outage. The earliest are kept,
 * because those sent after the cluster became unreachable cannot have been granted.
 */
const maxOverdueAcquires = 1000;

type Cleanup = (options: CallOptions) => Promise<void>;

/**
 * AbandonedAcquires frees the keys of abandoned acquires.
 *
 * A "cleanup" repeats the acquire under the same request ID, which reveals the epoch of the grant,
 * and then releases that lease. A delayed copy of the acquire cannot take the key afterward,
 * because its ID has been used. A cleanup has up to two stages:
 *
 * 1. Running: `add` tries it for a limited time.
 * 2. Overdue: if the cluster is still unavailable, the retrier keeps calling `retryOverdue`.
 */
export class AbandonedAcquires {
  /** For each key, a promise for the end of all its cleanups. */
  readonly #running = new Map<string, Promise<unknown>>();
  /** For each key, the first cleanup that has timed out. */
  readonly #overdue = new Map<string, Cleanup>();

  constructor(
    readonly client: Client,
    readonly retrier: ReleaseRetrier,
  ) {}

  get running(): Iterable<Promise<unknown>> {
    return this.#running.values();
  }

  get overdueCount(): number {
    return this.#overdue.size;
  }

  /** Returns a promise for the end of the cleanups of `key`, if any are running. */
  cleanupOf(key: string): Promise<unknown> | undefined {
    return this.#running.get(key);
  }

  /** Starts to clean up an acquire. */
  add(request: AcquireOptions, repeat: RepeatAcquire): void {
    if (this.retrier.closed.aborted) {
      return;
    }
    const cleanup: Cleanup = async (options) => {
      const { key, owner, epoch } = await repeat(options);
      await this.client.release({ key, owner, epoch, ...options });
    };
    // The acquire has requested the longer of these as its TTL.
    const expiresInMs = Math.max(request.ttlMs, request.atLeastMs ?? 0);
    const done = this.retrier
      .retryWhileOverloaded(expiresInMs, cleanup)
      .catch((error: LeaseError) => this.#onFailure(request.key, cleanup, error));
    this.#track(request.key, done);
  }

  /** Repeats the overdue acquires in turn. A transient error leaves the rest to the next round. */
  async retryOverdue(options: CallOptions): Promise<void> {
    for (const [key, cleanup] of this.#overdue) {
      try {
        await cleanup(options);
      } catch (error) {
        if (isTransient(error as LeaseError)) {
          return;
        }
      }
      this.#overdue.delete(key);
    }
  }

  /** Replaces the promise of `key` in `#running` with one that also waits for `done`. */
  #track(key: string, done: Promise<void>): void {
    const earlier = this.#running.get(key);
    const allDone = Promise.allSettled([earlier, done]).then(() => {
      // If a later cleanup has replaced the entry meanwhile, that cleanup deletes it.
      if (this.#running.get(key) === allDone) {
        this.#running.delete(key);
      }
    });
    this.#running.set(key, allDone);
  }

  #onFailure(key: string, cleanup: Cleanup, error: LeaseError): void {
    const isFirstOfKey = !this.#overdue.has(key);
    if (isTransient(error) && isFirstOfKey && this.#overdue.size < maxOverdueAcquires) {
      this.#overdue.set(key, cleanup);
      void this.retrier.runOverdueLoop();
    }
    const nothingToRelease = error instanceof HeldError || error instanceof LostError;
    if (!nothingToRelease && !this.retrier.closed.aborted) {
      this.client.warnings.notReleased(key, error);
    }
  }
}
