import { Attempts, type Attempt } from './attempts.js';
import type { Priority } from './budget.js';
import { CallOutcome } from './calloutcome.js';
import { OutcomeUnknownError, isUnserved, type LeaseError } from './errors.js';
import { Limit, untilAborted } from './limit.js';
import { realTime, type Timer } from './realtime.js';
import { lingerHedgeMs, minAttemptMs, type HedgePolicy } from './retry.js';
import type { Request, Transport } from './transport.js';
import { noResponseError } from './unanswered.js';

const maxOpenAttempts = 8;
/** The maximum interval between reports of a delayed call. */
const maxReportMs = 2000;

/**
 * Call sends one request to the cluster, if necessary to several nodes, and returns the first
 * success. Each sending is an "attempt", which is "open" until it ends. An attempt has no timeout
 * of its own. Instead, the call adds attempts in two ways:
 *
 * - A retry replaces an attempt that has failed.
 * - A hedge is an extra attempt while a slow one is still open.
 *
 * Both wait for a token from the budget. For example, with a hedge delay of 100 ms:
 *
 *       0 ms  `run` sends the request to node A, which hangs.
 *     100 ms  `#hedge` also sends it to node B.
 *     105 ms  B responds that it is unavailable. `#onUnserved` queues for another token.
 *     110 ms  `#onToken` sends the request to node C.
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
  readonly #began = realTime.now();
  readonly #finished = new AbortController();
  /** Cancels the open attempts when `#callerLimit` ends or `#finish` is called. */
  readonly #attemptsLimit: Limit;
  readonly #attempts: Attempts;
  readonly #outcome: CallOutcome<T>;
  /** Runs the call's next step: a hedge or the finish. Only one step is ever planned. */
  #timer: Timer | undefined;

  constructor(transport: Transport, request: Request<T>, limit: Limit) {
    this.#transport = transport;
    this.#request = request;
    this.#callerLimit = limit;
    this.#attempts = new Attempts(transport, limit.leftMs);
    this.#outcome = new CallOutcome(transport, request);
    // Report within a third of the limit, so that a slow renewal is logged before its lease ends.
    this.#reportIntervalMs = Math.min(maxReportMs, Math.max(minAttemptMs, limit.leftMs / 3));
    this.#attemptsLimit = new Limit(Infinity, limit.signal, this.#finished.signal);
  }

  /** Sends the request until a node serves it or the limit ends. */
  async run(): Promise<T> {
    const reports = realTime.setInterval(() => this.#reportDelay(), this.#reportIntervalMs);
    if (this.#request.cause) {
      this.#requestAttempt();
    } else {
      this.#start(this.#transport.endpoints.current, { paid: false });
    }

    // Timers and responses drive the call from here. Wait until they, or the limit, end it.
    await untilAborted(this.#attemptsLimit.signal);
    this.#transport.budget.dequeue(this.#onToken);
    await this.#attempts.allHandled(); // canceling them can make the outcome unknown
    realTime.clearInterval(reports);
    realTime.clearTimeout(this.#timer);
    this.#attemptsLimit.end();

    return this.#outcome.valueOrThrow(this.#callerLimit);
  }

  /**
   * How long to wait before a hedge, based on recent latencies. It is longer for a request that
   * "lingers": one that the leader may delay on purpose, to commit it together with others.
   */
  get #hedgeDelay(): number {
    const { lingers, renewal } = this.#request;
    // Leave time for further attempts, but do not hedge every renewal of a slow cluster.
    const usualMs = renewal ? 1.25 * this.#hedges.latency : 0;
    const limitMs = Math.max(this.#callerLimit.leftMs / 3, usualMs);
    return this.#hedges.delay(limitMs, lingers ? lingerHedgeMs : undefined);
  }

  get #hedges(): HedgePolicy {
    return this.#request.lingers ? this.#transport.lingeringHedges : this.#transport.hedges;
  }

  #finish(): void {
    this.#finished.abort('the attempt was canceled');
  }

  /** Sets the call's one timer, and so replaces whatever was planned. */
  #schedule(ms: number, step: () => void): void {
    realTime.clearTimeout(this.#timer);
    this.#timer = realTime.setTimeout(step, Math.ceil(ms));
  }

  /** Adds an attempt, because the open ones have had no response for a hedge delay. */
  #hedge(): void {
    for (const { node } of this.#attempts.open) {
      this.#transport.endpoints.overdue(node);
    }
    this.#requestAttempt();
  }

  /** Queues for the token of a retry or a hedge, if one is allowed. */
  #requestAttempt(): void {
    realTime.clearTimeout(this.#timer);
    if (this.#attempts.openCount > 0) {
      this.#schedule(this.#hedgeDelay, () => this.#hedge());
    }
    if (this.#nextEndpoint()) {
      this.#transport.budget.enqueue(this.#onToken, this.#priority);
    } else if (this.#attempts.openCount === 0) {
      this.#finish(); // there is no time left
    }
  }

  get #priority(): Priority {
    if (this.#request.renewal) {
      return 'urgent';
    }
    const wasRejected = this.#request.cause?.retryAfterMs && !this.#attempts.anySent;
    return wasRejected ? 'spare' : 'normal';
  }

  readonly #onToken = (): void => {
    const node = this.#nextEndpoint();
    if (node) {
      this.#start(node, { paid: true });
    } else if (this.#attempts.openCount === 0) {
      this.#finish();
    }
  };

  /** Returns where to send a retry or a hedge, or undefined if none is allowed now. */
  #nextEndpoint(): string | undefined {
    const hasTime = !this.#finished.signal.aborted && this.#callerLimit.leftMs >= minAttemptMs;
    if (!hasTime || this.#attempts.openCount >= maxOpenAttempts) {
      return undefined;
    }
    // An endpoint is "silent" if it has left a request unanswered that another endpoint then
    // served. Early in the call, an attempt there would probably waste a hedge delay. Later, it may
    // be the only endpoint that works.
    const isEarlyInCall = realTime.now() - this.#began < this.#transport.endpoints.redialMs;
    return isEarlyInCall
      ? this.#attempts.nextEndpointAvoidingSilent(this.#hedgeDelay)
      : this.#attempts.nextEndpoint(this.#hedgeDelay);
  }

  /** Sends an attempt, and plans a hedge. */
  #start(node: string, { paid }: { paid: boolean }): void {
    const attempt = { node, began: realTime.now(), paid };
    const request = { ...this.#request, paid, fresh: this.#attempts.distrustsPool(node) };
    const response = this.#transport.send(node, request, this.#attemptsLimit.signal);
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
    this.#schedule(this.#hedgeDelay, () => this.#hedge());
  }

  #markServed(attempt: Attempt, rejection?: LeaseError): void {
    this.#attempts.ended(attempt);
    this.#transport.budget.dequeue(this.#onToken);
    this.#transport.budget.earn(rejection, attempt);
    this.#transport.served(attempt.node);
  }

  /**
   * Learns from a served attempt. Its latency adjusts the hedge delay. And if it has overtaken an
   * earlier attempt whose endpoint was already overdue, later calls try that endpoint last.
   */
  #measure(attempt: Attempt): void {
    this.#hedges.observe(realTime.now() - attempt.began);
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
    this.#markServed(attempt, error);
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
      const latency = realTime.now() - attempt.began;
      this.#schedule(latency + this.#hedgeDelay, () => this.#finish());
    } else {
      // An error such as "overloaded" says nothing about the open attempts. Wait for them until
      // the caller's limit, without the planned hedge or retry.
      realTime.clearTimeout(this.#timer);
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

    if (this.#outcome.allInWrongCluster) {
      // Every endpoint belongs to another cluster, so no retry can help.
      this.#outcome.giveUp(error);
      this.#finish();
    } else if (!this.#outcome.isRejected) {
      this.#requestAttempt();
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
      if (!error || realTime.now() - began >= this.#reportIntervalMs) {
        error = noResponseError(this.#request, node, 'no response yet');
        this.#transport.warnings.failed(node, error);
      }
    }
    if (error) {
      this.#request.onDelay?.(error);
    }
  }
}
