import { Attempts, type Attempt } from './attempts.js';
import { CallOutcome } from './calloutcome.js';
import { OutcomeUnknownError, isUnserved, type LeaseError } from './errors.js';
import { Limit, untilAborted } from './limit.js';
import { backoff, lingerHedgeMs, minAttemptMs } from './retry.js';
import type { Request, Transport } from './transport.js';
import { noResponseError } from './unanswered.js';

const maxOpenAttempts = 8;
/** The maximum interval between reports of a delayed call. */
const maxReportMs = 2000;
/** See `#weight`. */
const renewalsPerWeight = 125;

/**
 * Call sends one request to the cluster, if necessary to several nodes, and returns the first
 * success. Each sending is an "attempt", which is "open" until it ends. An attempt has no timeout
 * of its own. Instead, the call adds attempts in two ways:
 *
 * - A retry replaces an attempt that has failed.
 * - A hedge is an extra attempt while a slow one is still open.
 *
 * For example, with a hedge delay of 100 ms:
 *
 *       0 ms  `run` sends the request to node A, which hangs.
 *     100 ms  `#hedge` also sends it to node B.
 *     105 ms  B responds that it is unavailable. `#onUnserved` plans a retry, after a backoff.
 *     110 ms  `#retry` sends the request to node C.
 *     115 ms  C responds. `#onSuccess` ends the call, which cancels the attempt at A.
 *
 * A node has "served" an attempt if it has returned a result, or a definite error such as that the
 * key is held (`#onRejection`). See docs/internals/client-retries.md.
 */
export class Call<T> {
  readonly #transport: Transport;
  readonly #request: Request<T>;
  /** The caller's timeout and abort signal. */
  readonly #callerLimit: Limit;
  readonly #reportIntervalMs: number;
  readonly #began = performance.now();
  readonly #finished = new AbortController();
  /** Cancels the open attempts when `#callerLimit` ends or `#finish` is called. */
  readonly #attemptsLimit: Limit;
  readonly #attempts: Attempts;
  readonly #outcome: CallOutcome<T>;
  /** Runs the call's next step: a hedge, a retry or the finish. Only one step is ever planned. */
  #timer: ReturnType<typeof setTimeout> | undefined;
  #failures = 0;

  constructor(transport: Transport, request: Request<T>, limit: Limit) {
    this.#transport = transport;
    this.#request = request;
    this.#callerLimit = limit;
    this.#attempts = new Attempts(transport);
    this.#outcome = new CallOutcome(transport, request);
    // Report within a third of the limit, so that a slow renewal is logged before its lease ends.
    this.#reportIntervalMs = Math.min(maxReportMs, Math.max(minAttemptMs, limit.leftMs / 3));
    this.#attemptsLimit = new Limit(Infinity, limit.signal, this.#finished.signal);
  }

  /** Sends the request until a node serves it or the limit ends. */
  async run(): Promise<T> {
    const reports = setInterval(() => this.#reportDelay(), this.#reportIntervalMs);
    const first = { node: this.#transport.endpoints.current, began: performance.now() };
    this.#start(first, { fresh: false });
    this.#schedule(this.#hedgeDelay, () => this.#hedge());

    // Timers and responses drive the call from here. Wait until they, or the limit, end it.
    await untilAborted(this.#attemptsLimit.signal);
    await this.#attempts.allHandled(); // canceling them can make the outcome unknown
    clearInterval(reports);
    clearTimeout(this.#timer);
    this.#attemptsLimit.end();

    return this.#outcome.valueOrThrow(this.#callerLimit);
  }

  /** How expensive the request is to repeat: from 0 for most, to 8 for a batch of 1000 renewals. */
  get #weight(): number {
    const renewals = this.#request.body?.['renewals'];
    return Array.isArray(renewals) ? Math.floor(renewals.length / renewalsPerWeight) : 0;
  }

  /** The tokens that a hedge takes from the budget. */
  get #hedgeCost(): number {
    return 1 + this.#weight;
  }

  /** The backoff grows with each failure, and starts higher for an expensive request. */
  get #backoffStep(): number {
    return this.#failures + 2 * this.#weight;
  }

  /**
   * How long to wait before a hedge, based on recent latencies. It is longer for a request that
   * "lingers": one that the leader may delay on purpose, to commit it together with others.
   */
  get #hedgeDelay(): number {
    return this.#transport.hedges.delay(
      this.#callerLimit.leftMs,
      this.#request.lingers ? lingerHedgeMs : undefined,
    );
  }

  #finish(): void {
    this.#finished.abort('the attempt was canceled');
  }

  /** Sets the call's one timer, and so replaces whatever was planned. */
  #schedule(ms: number, step: () => void): void {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(step, Math.ceil(ms));
  }

  /** Replaces a failed attempt. If that is not possible now, tries again after a hedge delay. */
  #retry(): void {
    const delay = this.#hedgeDelay;
    // A retry follows a failure, so the open attempts may still be recent. Report only those that
    // have taken a whole hedge delay as overdue.
    for (const { node, began } of this.#attempts.open) {
      if (performance.now() - began >= delay) {
        this.#transport.endpoints.overdue(node);
      }
    }

    const node = this.#mayStartAttempt ? this.#endpointForRetry(delay) : undefined;
    if (!node) {
      this.#schedule(delay, () => this.#retry());
      return;
    }
    const attempt = { node, began: performance.now() };
    // A call that keeps failing tries a new connection, even if other calls succeed on the pool.
    const keepsFailing = !this.#isEarlyInCall(attempt.began);
    this.#start(attempt, { fresh: keepsFailing });
    this.#schedule(delay, () => this.#hedge());
  }

  #endpointForRetry(hedgeDelayMs: number): string | undefined {
    // An endpoint is "silent" if it has left a request unanswered that another endpoint then
    // served. Early in the call, a retry there would probably waste a hedge delay. Later, it may be
    // the only endpoint that works.
    return this.#isEarlyInCall(performance.now())
      ? this.#attempts.nextEndpointAvoidingSilent(hedgeDelayMs)
      : this.#attempts.nextEndpoint(hedgeDelayMs);
  }

  /** The early part of a call lasts 500 ms per configured endpoint, so 1.5 s with three. */
  #isEarlyInCall(time: number): boolean {
    return time - this.#began < this.#transport.endpoints.redialMs;
  }

  /** Adds an attempt, because the open ones have had no response for a hedge delay. */
  #hedge(): void {
    const delay = this.#hedgeDelay;
    for (const { node } of this.#attempts.open) {
      this.#transport.endpoints.overdue(node);
    }

    const node = this.#mayStartAttempt ? this.#attempts.nextEndpoint(delay) : undefined;
    if (node) {
      this.#hedgeWithinBudget(node);
    }
    this.#schedule(delay, () => this.#hedge());
  }

  /**
   * Starts a hedge at `node`. A hedge that repeats work in progress costs tokens from a budget that
   * all calls share, so that hedges cannot multiply the load on a slow cluster.
   */
  #hedgeWithinBudget(node: string): void {
    if (this.#attempts.wouldDuplicateWork(node)) {
      const paid = this.#transport.hedges.spend(this.#hedgeCost);
      if (!paid) {
        return;
      }
    }
    // If an attempt on the current connection pool is still open, its connection may be dead, and
    // the pool's other connections too. So use a new connection.
    const poolIsSuspect = this.#attempts.anyBusy;
    this.#start({ node, began: performance.now() }, { fresh: poolIsSuspect });
  }

  /** Whether the limits on time and open attempts allow another attempt. */
  get #mayStartAttempt(): boolean {
    // Require only half of minAttemptMs: #onUnserved may plan a retry for when exactly minAttemptMs
    // is left, and a slightly late timer must not cancel it.
    const hasTime = this.#callerLimit.leftMs >= minAttemptMs / 2;
    return hasTime && this.#attempts.openCount < maxOpenAttempts;
  }

  /** Sends an attempt, on a new connection if `fresh` is set. */
  #start(attempt: Attempt, { fresh }: { fresh: boolean }): void {
    const response = this.#transport.send(
      attempt.node,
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
    this.#attempts.started(attempt, handled);
  }

  #markServed(attempt: Attempt): void {
    this.#attempts.ended(attempt);
    this.#transport.served(attempt.node);
  }

  /**
   * Learns from a served attempt. Its latency adjusts the hedge delay. And if it has overtaken an
   * earlier attempt whose endpoint was already overdue, later calls try that endpoint last.
   */
  #measure(attempt: Attempt): void {
    if (!this.#request.lingers) {
      this.#transport.hedges.observe(performance.now() - attempt.began);
    }
    for (const other of this.#attempts.open) {
      if (other.began < attempt.began) {
        this.#transport.endpoints.overtaken(other.node, attempt.node);
      }
    }
  }

  #onSuccess(attempt: Attempt, value: T): void {
    this.#markServed(attempt);
    this.#measure(attempt);
    this.#outcome.succeeded(attempt.node, value);
    this.#finish();
  }

  /**
   * Handles a node's definite error. No further attempt starts, but an open one may still succeed.
   */
  #onRejection(attempt: Attempt, error: LeaseError): void {
    const overloaded = error.reason === 'EXHAUSTED';
    this.#markServed(attempt);
    if (!overloaded) {
      // An overloaded node rejects quickly. Measuring that would lead to more hedges.
      this.#measure(attempt);
    }
    this.#outcome.rejected(error);

    // A read changes nothing, so its other attempts do not matter. Any rejection but overload is
    // its final answer.
    const answersRead = !this.#request.mutates && !overloaded;
    if (this.#attempts.openCount === 0 || answersRead) {
      this.#finish();
    } else if (this.#outcome.isConclusivelyRejected) {
      // With an error such as "the key is held", the node has judged the request itself. Give the
      // open attempts only as much time as this one took, plus a hedge delay.
      const latency = performance.now() - attempt.began;
      this.#schedule(latency + this.#hedgeDelay, () => this.#finish());
    } else {
      // An error such as "overloaded" says nothing about the open attempts. Wait for them until
      // the caller's limit, without the planned hedge or retry.
      clearTimeout(this.#timer);
    }
  }

  /** Handles an attempt whose node was unavailable, or whose outcome is unknown. */
  #onUnserved(attempt: Attempt, error: LeaseError): void {
    this.#attempts.ended(attempt);
    if (error instanceof OutcomeUnknownError) {
      // This attempt may have been applied. Record that on the request, where `CallOutcome` looks
      // before it reports that nothing was applied.
      this.#request.unknownError = error;
    }
    if (this.#finished.signal.aborted) {
      return;
    }

    this.#transport.failed(attempt.node, error);
    this.#outcome.failed(attempt.node, error);

    const spareMs = this.#callerLimit.leftMs - minAttemptMs;
    const mayRetry = !this.#outcome.isRejected && spareMs > 0;
    if (this.#outcome.allInWrongCluster) {
      // Every endpoint belongs to another cluster, so no retry can help.
      this.#outcome.giveUp(error);
      this.#finish();
    } else if (mayRetry) {
      const delay = backoff(this.#backoffStep);
      this.#failures++;
      this.#schedule(Math.min(spareMs, delay), () => this.#retry());
    } else if (this.#attempts.openCount === 0) {
      // There is no retry, and no open attempt that could still succeed.
      this.#finish();
    }
  }

  /**
   * Tells the caller why the call is taking long. An attempt that has been open for a whole report
   * interval takes precedence over the errors of earlier attempts.
   */
  #reportDelay(): void {
    let error = this.#outcome.bestError;
    for (const { node, began } of this.#attempts.open) {
      if (!error || performance.now() - began >= this.#reportIntervalMs) {
        error = noResponseError(this.#request, node, 'no response yet');
        this.#transport.warnings.failed(node, error);
      }
    }
    this.#request.onDelay?.(error!);
  }
}
