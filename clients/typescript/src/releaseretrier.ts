import {
  OutcomeUnknownError,
  UnavailableError,
  isUnserved,
  rejectionWithDelay,
  type LeaseError,
} from './errors.js';
import { Limit, configureTimer, sleep } from './limit.js';
import { realTime } from './realtime.js';
import { requestedDelay } from './retry.js';
import { releaseGraceMs, type Timing } from './timing.js';
import { recovery, type CallOptions } from './types.js';

/** Releases that have timed out are retried in rounds, with a pause before each. */
const roundMs = 5000;
const pauseMs = 250;

/** The releases that have timed out. */
interface Overdue {
  count(): number;
  retry(options: CallOptions): Promise<unknown>;
}

/**
 * ReleaseRetrier retries releases, so that a key does not stay held until its lease expires. But an
 * outage must not keep the process from exiting, so there are two stages:
 *
 * 1. `retryWhileOverloaded` keeps the process alive, for a limited time.
 * 2. After that time, the release is "overdue". `runOverdueLoop` goes on retrying it, but lets the
 *    process exit in its pauses.
 */
export class ReleaseRetrier {
  #overdueLoopRunning = false;

  /** `closed` cancels the requests in progress. */
  constructor(
    readonly timing: Timing,
    readonly closed: AbortSignal,
    readonly overdue: Overdue,
  ) {}

  /**
   * Calls `send` again after overload rejections. The client retries the other transient errors.
   */
  async retryWhileOverloaded(
    expiresInMs: number,
    send: (options: CallOptions) => Promise<void>,
  ): Promise<void> {
    // Work can end after the holder was closed. Its release still gets a short time.
    const limit = this.closed.aborted
      ? new Limit(releaseGraceMs)
      : new Limit(this.timing.releaseTimeoutMs(expiresInMs), this.closed);
    let unknown: OutcomeUnknownError | undefined;
    try {
      for (let retried = false; ; retried = true) {
        try {
          const timeoutMs = Math.ceil(limit.leftMs);
          return await send({ timeoutMs, signal: limit.signal, [recovery]: retried });
        } catch (error) {
          const rejection = rejectionWithDelay(error);
          if (!rejection) {
            // A retry that was not applied says nothing about an earlier call.
            throw error instanceof UnavailableError ? (unknown ?? error) : error;
          }
          unknown = error instanceof OutcomeUnknownError ? error : unknown;
          const slept = await sleep(requestedDelay(rejection), limit.signal);
          if (!slept) {
            throw error;
          }
        }
      }
    } finally {
      limit.end();
    }
  }

  /** Retries until the cluster responds or the holder is closed. */
  async runOverdueLoop(): Promise<void> {
    if (this.#overdueLoopRunning) {
      return;
    }
    this.#overdueLoopRunning = true;
    while (this.overdue.count() > 0 && !this.closed.aborted) {
      await new Promise<void>((resolve) => {
        configureTimer(realTime.setTimeout(resolve, pauseMs), { keepAlive: false });
      });
      // An open request keeps Node.js running. If a process has several holders, it can exit only
      // while all of them pause. To align their pauses, each round ends at a multiple of `roundMs`.
      const options = {
        timeoutMs: Math.ceil(roundMs - (realTime.now() % roundMs)),
        signal: this.closed,
        [recovery]: true,
      };
      await this.overdue.retry(options);
    }
    this.#overdueLoopRunning = false;
  }
}

/** Reports whether `error` is due to an outage or an overload. */
export function isTransient(error: LeaseError): boolean {
  return error.retryAfterMs > 0 || isUnserved(error);
}
