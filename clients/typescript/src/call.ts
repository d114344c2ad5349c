// A call sends one request until a node serves it, and consists of attempts. A retry is an attempt
// that replaces a failed one. A hedge is an extra attempt that is sent while a slow one is still
// open. See docs/internals/client-retries.md.
//
// All calls of a client share this state, which the Transport holds:
//
// - `endpoints` orders the URLs by preference. One is "silent" if an attempt there was still open
//   when a later one was served elsewhere. `redialMs` is how long to wait for an endpoint before
//   trying it on another connection.
// - `hedges` provides the delay before a hedge, and a token bucket that limits their rate.
// - `connections` is the connection pool, which is replaced when its connections seem dead.
// - `identity.id` is the ID of the cluster that the client expects.
//
// Once an attempt may have been applied without a response, its error is stored in
// `request.unknownError`. The caller must then not be told that nothing happened. A rejection is
// "inconclusive" if it says nothing about such an attempt; see outcome.ts.
//
// A Limit combines a timeout and parent signals into one AbortSignal, and its `end` frees its timer
// and listeners.

import {
  HeldError,
  LeaseError,
  LostError,
  OutcomeUnknownError,
  WrongClusterError,
  isUnserved,
  rejectionWithDelay,
} from './errors.js';
import { Limit, settled } from './limit.js';
import { finalError, isInconclusive, keepUnknown } from './outcome.js';
import { backoff, lingerHedgeMs, minAttemptMs } from './retry.js';
import type { Request, Transport } from './transport.js';
import { noResponseError } from './unanswered.js';

const maxOpenAttempts = 8;
/** The maximum interval between reports of a delayed call. */
const maxReportMs = 2000;
const renewalsPerWeight = 125;
/** Sorts before every reading of `performance.now()`. */
const neverTried = -1;

/**
 * Sends a request until a node serves it or `limit` ends.
 *
 * If an acquire was granted without a response, and that lease has since ended, its request ID can
 * only yield a LostError. `replaceId()` may then give the request a new ID, and return true to have
 * it sent again.
 */
export async function call<T>(
  transport: Transport,
  request: Request<T>,
  limit: Limit,
  replaceId?: () => boolean,
): Promise<T> {
  for (;;) {
    try {
      return await new Call(transport, request, limit).run();
    } catch (error) {
      const grantEndedUnused = request.unknownError && error instanceof LostError;
      if (!grantEndedUnused) {
        throw error;
      }
      const replaced = replaceId?.();
      if (!replaced) {
        throw error;
      }
      request.unknownError = undefined;
    }
  }
}

/** Like `call`, for an acquire. It also retries rejections that have a retry delay. */
export async function pacedCall<T>(
  transport: Transport,
  request: Request<T>,
  limit: Limit,
  replaceId?: () => boolean,
): Promise<T> {
  for (let retried = false; ; retried = true) {
    const [outcome] = await Promise.allSettled([call(transport, request, limit, replaceId)]);
    // The pacer spaces the retries of all calls. Tell it when the cluster has admitted one.
    if (retried && (outcome.status === 'fulfilled' || outcome.reason instanceof HeldError)) {
      transport.pacer.admitted();
    }
    if (outcome.status === 'fulfilled') {
      return outcome.value;
    }

    const rejection = rejectionWithDelay(outcome.reason);
    if (!rejection) {
      throw outcome.reason;
    }
    const mayRetry = await transport.pacer.wait(rejection, limit.signal);
    if (!mayRetry) {
      throw outcome.reason;
    }
  }
}

interface Attempt {
  node: string;
  began: number;
}

/**
 * Call runs the attempts of one request. They have no individual timeout, and the first success
 * wins. An attempt ends in one of three ways. In the first two, the node has "served" it.
 *
 * - `#onSuccess`: the call ends, and cancels its other attempts.
 * - `#onRejection`: the node has sent a definite error, such as that the key is held. No further
 *   attempt starts, but an open one can still succeed.
 * - `#onUnserved`: the node is unavailable, or the outcome is unknown. The attempt is retried.
 *
 * One timer calls `#retryOrHedge`, which starts a retry after a backoff, or a hedge after the hedge
 * delay. Hedges cost tokens from a budget that all calls share, so that they cannot multiply the
 * load on a slow cluster.
 */
class Call<T> {
  readonly #transport: Transport;
  readonly #request: Request<T>;
  readonly #callerLimit: Limit;
  readonly #reportIntervalMs: number;
  readonly #began = performance.now();
  readonly #finished = new AbortController();
  /** Ends with the limit, or when the call has an outcome. */
  readonly #attemptsLimit: Limit;
  /** The open attempts, each with a promise that resolves when its outcome has been handled. */
  readonly #openAttempts = new Map<Attempt, Promise<void>>();
  /** When each endpoint was last tried. */
  readonly #triedAt = new Map<string, number>();
  /** The endpoints that belong to another cluster. */
  readonly #wrongCluster = new Map<string, WrongClusterError>();
  #timer: ReturnType<typeof setTimeout> | undefined;
  #failures = 0;
  /** The next attempt replaces one that failed. */
  #nextIsRetry = false;
  #latestError: LeaseError | undefined;
  /** A node's definite error. Once it is set, no attempt starts. */
  #rejection: LeaseError | undefined;
  #success: { value: T } | undefined;

  constructor(transport: Transport, request: Request<T>, limit: Limit) {
    this.#transport = transport;
    this.#request = request;
    this.#callerLimit = limit;
    // Report within a third of the limit, so that a slow renewal is logged before its lease ends.
    this.#reportIntervalMs = Math.min(maxReportMs, Math.max(minAttemptMs, limit.leftMs / 3));
    this.#attemptsLimit = new Limit(Infinity, limit.signal, this.#finished.signal);
  }

  async run(): Promise<T> {
    const reports = setInterval(() => this.#reportDelay(), this.#reportIntervalMs);
    this.#startAttempt(this.#transport.endpoints.current);
    this.#schedule(this.#hedgeDelay);

    // Timers and responses drive the call from here. Wait until they, or the limit, end it.
    const never = new Promise(() => {});
    await settled(never, this.#attemptsLimit.signal);
    await Promise.all(this.#openAttempts.values()); // canceling them can make the outcome unknown
    clearInterval(reports);
    clearTimeout(this.#timer);
    this.#attemptsLimit.end();

    if (this.#success) {
      return this.#success.value;
    }
    if (this.#rejection) {
      throw keepUnknown(this.#request, this.#rejection);
    }
    throw finalError(this.#request, this.#callerLimit, this.#bestError!);
  }

  /**
   * How expensive the request is to repeat: from 0 for most, to 8 for a batch of 1000 renewals.
   * Each unit adds a token to the cost of a hedge, and counts as two failures in the backoff.
   */
  get #weight(): number {
    const renewals = this.#request.body?.['renewals'];
    return Array.isArray(renewals) ? Math.floor(renewals.length / renewalsPerWeight) : 0;
  }

  /**
   * How long to wait before a hedge. It is longer for a request that the leader delays on purpose.
   */
  get #hedgeDelay(): number {
    return this.#transport.hedges.delay(
      this.#callerLimit.leftMs,
      this.#request.lingers ? lingerHedgeMs : undefined,
    );
  }

  /** The most informative error of the attempts that were not served. */
  get #bestError(): LeaseError | undefined {
    // A wrong cluster needs an operator, so it comes first. Ignore mismatches from before the
    // client moved to a restored cluster.
    const mismatch = [...this.#wrongCluster.values()].find(
      ({ expected }) => expected === this.#transport.identity.id,
    );
    if (mismatch) {
      return keepUnknown(this.#request, mismatch);
    }
    return this.#request.unknownError ?? this.#latestError;
  }

  #finish(): void {
    this.#finished.abort('the attempt was canceled');
  }

  /** Sets the call's one timer, and so replaces whatever was planned. */
  #schedule(ms: number, step = () => this.#retryOrHedge()): void {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(step, Math.ceil(ms));
  }

  /** Starts a retry or a hedge, if one is possible. */
  #retryOrHedge(): void {
    // Report slow endpoints. If the timer was set for a hedge, all open attempts are overdue. A
    // retry can come sooner, so then the age of each attempt decides.
    const delay = this.#hedgeDelay;
    for (const { node, began } of this.#openAttempts.keys()) {
      if (!this.#nextIsRetry || performance.now() - began >= delay) {
        this.#transport.endpoints.overdue(node);
      }
    }

    // Require only half of minAttemptMs: #onUnserved may plan a retry for when exactly minAttemptMs
    // is left, and a slightly late timer must not cancel it.
    const hasTime = this.#callerLimit.leftMs >= minAttemptMs / 2;
    if (hasTime && this.#openAttempts.size < maxOpenAttempts) {
      const node = this.#chooseEndpoint(delay);
      if (node) {
        this.#startWithinBudget(node);
      }
    }
    this.#schedule(delay);
  }

  /** The endpoints with an open attempt on a connection that has not been replaced. */
  get #busyNodes(): string[] {
    return [...this.#openAttempts.keys()]
      .filter(({ began }) => began >= this.#transport.connections.replacedAt)
      .map(({ node }) => node);
  }

  /** Returns the endpoint that was tried least recently, or undefined if all are busy. */
  #chooseEndpoint(hedgeDelayMs: number): string | undefined {
    const { endpoints } = this.#transport;
    const busy = this.#busyNodes;
    const nodes = endpoints.byPreference.sort(
      (a, b) => (this.#triedAt.get(a) ?? neverTried) - (this.#triedAt.get(b) ?? neverTried),
    );
    if (this.#nextIsRetry && performance.now() - this.#began < endpoints.redialMs) {
      // Early in the call, a retry at a silent endpoint would waste a hedge delay, so copy the
      // others to the front, where `find` sees them first. Later, a silent one may be the only one
      // that works.
      nodes.unshift(...nodes.filter((node) => !endpoints.isSilent(node)));
    }

    // A busy endpoint gets another attempt after a while. With HTTP/1.1 that takes another
    // connection, which may reach another node.
    const redialMs = Math.max(endpoints.redialMs, hedgeDelayMs);
    return nodes.find(
      (node) => !busy.includes(node) || performance.now() - this.#triedAt.get(node)! >= redialMs,
    );
  }

  /** Starts an attempt, unless it is a hedge for which the budget has too few tokens. */
  #startWithinBudget(node: string): void {
    const { endpoints, hedges } = this.#transport;
    // Retries are free. So is a hedge if all open attempts are at other nodes that are silent,
    // because then probably no node is working on the request.
    const onlySilentOthersAreBusy = this.#busyNodes.every(
      (other) => other !== node && endpoints.isSilent(other),
    );
    if (!this.#nextIsRetry && !onlySilentOthersAreBusy) {
      const paid = hedges.spend(1 + this.#weight);
      if (!paid) {
        return;
      }
    }
    this.#startAttempt(node);
  }

  /**
   * A hedge uses a new connection, in case the pooled ones are dead. So does a retry once this call
   * has failed for a while, even if other calls succeed at the same endpoint.
   */
  #needsNewConnection(attempt: Attempt): boolean {
    if (this.#nextIsRetry) {
      return attempt.began - this.#began >= this.#transport.endpoints.redialMs;
    }
    return this.#busyNodes.length > 0;
  }

  #startAttempt(node: string): void {
    const attempt = { node, began: performance.now() };
    const fresh = this.#needsNewConnection(attempt);
    this.#nextIsRetry = false;
    this.#triedAt.set(node, attempt.began);
    const response = this.#transport.send(
      node,
      { ...this.#request, fresh },
      this.#attemptsLimit.signal,
    );
    const handled = response.then(
      (value) => this.#onSuccess(attempt, value),
      (error: LeaseError) => {
        if (isUnserved(error)) {
          this.#onUnserved(attempt, error);
        } else {
          this.#onRejection(attempt, error);
        }
      },
    );
    this.#openAttempts.set(attempt, handled);
  }

  #markServed(attempt: Attempt): void {
    this.#openAttempts.delete(attempt);
    this.#transport.served(attempt.node);
  }

  /** Records the latency of a served attempt, and which earlier attempts it has overtaken. */
  #measure(attempt: Attempt): void {
    if (!this.#request.lingers) {
      this.#transport.hedges.observe(performance.now() - attempt.began);
    }
    for (const other of this.#openAttempts.keys()) {
      if (other.began < attempt.began) {
        this.#transport.endpoints.overtaken(other.node, attempt.node);
      }
    }
  }

  #onSuccess(attempt: Attempt, value: T): void {
    this.#markServed(attempt);
    this.#measure(attempt);
    if (this.#success && this.#request.mutates) {
      // This second success is discarded, but may have applied items of a batch that the first did
      // not.
      this.#request.unknownError ??= noResponseError(
        this.#request,
        attempt.node,
        'the response was discarded',
      );
    }
    this.#success ??= { value };
    this.#finish();
  }

  /**
   * Handles a node's definite error. For a mutation, the call still waits for its open attempts,
   * because one of them may have succeeded.
   */
  #onRejection(attempt: Attempt, error: LeaseError): void {
    const overloaded = error.reason === 'EXHAUSTED';
    this.#markServed(attempt);
    if (!overloaded) {
      // An overloaded node rejects quickly. Measuring that would lead to more hedges.
      this.#measure(attempt);
    }
    if (!this.#rejection || !isInconclusive(error)) {
      this.#rejection = error;
    }

    const answersRead = !this.#request.mutates && !overloaded;
    if (this.#openAttempts.size === 0 || answersRead) {
      this.#finish();
    } else if (isInconclusive(this.#rejection)) {
      clearTimeout(this.#timer); // only the open attempts can determine the outcome
    } else {
      // Give the open attempts as much time as this one took, plus a hedge delay.
      const latency = performance.now() - attempt.began;
      this.#schedule(latency + this.#hedgeDelay, () => this.#finish());
    }
  }

  /** Handles an attempt that no node has served, and plans a retry if there is time for one. */
  #onUnserved(attempt: Attempt, error: LeaseError): void {
    const { endpoints, identity } = this.#transport;
    this.#openAttempts.delete(attempt);
    if (error instanceof OutcomeUnknownError) {
      this.#request.unknownError = error;
    }
    if (this.#finished.signal.aborted) {
      return;
    }

    this.#latestError = error;
    this.#transport.failed(attempt.node, error);
    if (error instanceof WrongClusterError) {
      this.#wrongCluster.set(attempt.node, error);
    } else {
      this.#wrongCluster.delete(attempt.node);
    }

    // Give up if every endpoint belongs to another cluster. If no retry is possible for any other
    // reason, the open attempts may still succeed.
    const spareMs = this.#callerLimit.leftMs - minAttemptMs;
    const allInWrongCluster = endpoints.all.every(
      (node) => this.#wrongCluster.get(node)?.expected === identity.id,
    );
    if (allInWrongCluster) {
      this.#rejection ??= error;
      this.#finish();
    } else if (!this.#rejection && spareMs > 0) {
      this.#nextIsRetry = true;
      const delay = backoff(this.#failures + 2 * this.#weight);
      this.#failures++;
      this.#schedule(Math.min(spareMs, delay));
    } else if (this.#openAttempts.size === 0) {
      this.#finish();
    }
  }

  /** Tells the caller why the call is taking long. */
  #reportDelay(): void {
    let error = this.#bestError;
    for (const { node, began } of this.#openAttempts.keys()) {
      if (!error || performance.now() - began >= this.#reportIntervalMs) {
        error = noResponseError(this.#request, node, 'no response yet');
        this.#transport.warnings.failed(node, error);
      }
    }
    this.#request.onDelay?.(error!);
  }
}
