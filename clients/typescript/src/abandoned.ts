import type { AcquireOptions, RepeatAcquire } from './acquire.js';
import type { Client } from './client.js';
import { HeldError, LostError, type LeaseError } from './errors.js';
import { isTransient, type ReleaseRetrier } from './releaseretrier.js';
import type { CallOptions } from './types.js';

/**
 * The limit on abandoned acquires that are retried throughout an outage. The earliest are kept,
 * because those sent after the cluster became unreachable cannot have been granted.
 */
const maxOverdueAcquires = 1000;

type Cleanup = (options: CallOptions) => Promise<void>;

/**
 * AbandonedAcquires cleans up acquires that may have been granted although their caller has left.
 *
 * It repeats each under the same request ID, which reveals the epoch of the grant, and then
 * releases that lease. If an earlier attempt arrives after that, its ID has been used, so it cannot
 * take the key.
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
    const durationMs = Math.max(request.ttlMs, request.atLeastMs ?? 0);
    const done = this.retrier
      .retryWhileOverloaded(durationMs, cleanup)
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

  #track(key: string, done: Promise<void>): void {
    const all = Promise.allSettled([this.#running.get(key), done]).then(() => {
      const isLatest = this.#running.get(key) === all;
      if (isLatest) {
        this.#running.delete(key);
      }
    });
    this.#running.set(key, all);
  }

  #onFailure(key: string, cleanup: Cleanup, error: LeaseError): void {
    const hasCapacity = !this.#overdue.has(key) && this.#overdue.size < maxOverdueAcquires;
    if (isTransient(error) && hasCapacity) {
      this.#overdue.set(key, cleanup);
      void this.retrier.runOverdueLoop();
    }
    const nothingToRelease = error instanceof HeldError || error instanceof LostError;
    if (!nothingToRelease && !this.retrier.closed.aborted) {
      this.client.warnings.notReleased(key, error);
    }
  }
}
