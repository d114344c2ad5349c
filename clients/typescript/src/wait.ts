import { PollBudget } from './budget.js';
import { keepUnknown } from './call.js';
import {
  HeldError,
  LeaseError,
  LostError,
  OutcomeUnknownError,
  UnavailableError,
  isUnserved,
} from './errors.js';
import { Limit, onAbort } from './limit.js';
import { backoff, pollHedgeMs } from './retry.js';
import { noResponseError, type Request, type Transport } from './transport.js';
import type { Result } from './types.js';

/** The second poll makes the cluster respond to the first, which reveals the current owner. */
const secondPollMs = 10;
/** How long the first poll stays queued if the second is late. */
const firstPollMs = 250;
const maxPollMs = 10_000;
/** With less time left, the wait is over. */
const minPollMs = 5;
/** After its time in the queue, a poll stays open for a TTL within these bounds. A later grant would have expired. */
const minPollTimeoutMs = 2000;
const maxPollTimeoutMs = 30_000;
const maxWaitedMs = 600_000;
/** How often a wait that lacks a hedge token checks again. */
const budgetIntervalMs = 250;
/** Long enough that callers which take turns at a key cause no warning. */
const selfWaitWarningMs = 10_000;

/** Returns the fields that make an acquire a poll. It displaces the polls that have waited less. */
export function pollFields(ms: number, waitBegan: number): Record<string, number> {
  return {
    wait_ms: ms,
    waited_ms: Math.min(maxWaitedMs, Math.floor(performance.now() - waitBegan)),
  };
}

interface Poll {
  number: number;
  node: string;
  /** It ended in the first half of its time in the queue. */
  early: boolean;
}

interface WaitOptions {
  /** How long the caller can use a grant. The request may ask for more. */
  ttlMs: number;
  /** When the caller began to wait, by `performance.now()`. `waitMs` counts from then. */
  began: number;
  waitMs: number;
  /** Receives the errors after which the wait continues. */
  onPoll: (error: LeaseError) => void;
  signal?: AbortSignal | undefined;
  /** As in `call`. */
  renew: () => boolean;
}

/**
 * Wait is an acquire in a key's wait queue. It sends overlapping polls with one request ID, because the
 * cluster skips waiters without an open poll. The lease counts from when the granted poll was sent.
 */
export class Wait {
  readonly #transport: Transport;
  readonly #request: Request<Result>;
  readonly #options: WaitOptions;
  readonly #budget: PollBudget;
  readonly #createdAt = performance.now();
  readonly #polls = new AbortController();
  #timer: ReturnType<typeof setTimeout> | undefined;
  #settle:
    | { resolve: (granted: Result | undefined) => void; reject: (error: unknown) => void }
    | undefined;
  #sent = 0;
  /** The next poll is the first, or follows a failure. */
  #starting = true;
  /** The endpoint of the newest poll. */
  #sentTo = '';
  /** The newest poll with an unknown outcome. Older ones say nothing about it. */
  #unknownPoll = 0;
  /** The first poll with the current request ID. */
  #attempt = 1;
  /** The numbers of the open polls that are not overdue. */
  readonly #inFlight = new Set<number>();
  #failures = 0;
  /** A quota was exceeded for which waiting does not help. */
  #overQuota = false;
  /** No poll has been admitted since the latest rejection with a retry delay. */
  #paced = false;
  #held: HeldError | undefined;
  #latest: LeaseError | undefined;

  constructor(transport: Transport, request: Request<Result>, options: WaitOptions) {
    this.#transport = transport;
    this.#request = request;
    this.#options = options;
    this.#budget = new PollBudget(transport);
  }

  /**
   * Waits for the key. Returns undefined if the wait ended inconclusively; the caller must then send a
   * non-waiting acquire. Sets the request's `unknown` if a poll may have been granted.
   */
  async run(): Promise<Result | undefined> {
    const { signal } = this.#options;
    const forget = onAbort(signal, () => this.#settle?.reject(this.#canceled()));
    try {
      return await new Promise((resolve, reject) => {
        this.#settle = { resolve, reject };
        if (signal?.aborted) {
          reject(this.#canceled());
        } else {
          this.#next();
        }
      });
    } finally {
      this.#settle = undefined;
      forget();
      clearTimeout(this.#timer);
      this.#polls.abort(new Error('the wait is over'));
    }
  }

  get #leftMs(): number {
    return this.#overQuota ? 0 : this.#options.began + this.#options.waitMs - performance.now();
  }

  #schedule(ms: number): void {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#next(), ms);
  }

  /** Sends the next poll, if there is time and budget for one. */
  #next(): void {
    const ms = Math.floor(
      Math.min(this.#starting ? firstPollMs : maxPollMs, this.#options.ttlMs / 4, this.#leftMs),
    );
    if (ms <= 0 || (this.#sent > 0 && ms < minPollMs)) {
      this.#endIfOver();
      return;
    }
    if (!this.#budget.allow()) {
      this.#schedule(Math.min(budgetIntervalMs, this.#leftMs));
      return;
    }
    void this.#poll(++this.#sent, ms);
    this.#schedule(this.#starting ? Math.min(secondPollMs, (ms * 3) / 4) : (ms * 3) / 4);
    this.#starting = false;
  }

  async #poll(number: number, ms: number): Promise<void> {
    const node = this.#transport.endpoints.current;
    const began = performance.now();
    const request = {
      ...this.#request,
      body: { ...this.#request.body, ...pollFields(ms, this.#options.began) },
    };
    const limit = new Limit(
      ms + Math.min(maxPollTimeoutMs, Math.max(minPollTimeoutMs, this.#options.ttlMs)),
      this.#polls.signal,
    );
    const { connections, hedges } = this.#transport;
    const fresh = this.#budget.isOverdueSince(connections.replacedAt);
    const deliver = (outcome: Result | LeaseError): void =>
      this.#receive(outcome, { number, node, early: performance.now() - began < ms / 2 });
    // An overdue poll counts as failed, so that the next goes elsewhere. It stays open: it may carry the grant.
    const overdue = setTimeout(
      () => {
        this.#budget.overdue(number);
        deliver(noResponseError(request, node, 'no response yet'));
      },
      ms + Math.max(pollHedgeMs, hedges.delay()),
    );
    this.#budget.sent(number, { node, endsAt: began + ms });
    this.#inFlight.add(number);
    this.#sentTo = node;
    const outcome = await connections
      .longRead(limit, this.#transport.send(node, { ...request, fresh }, limit.signal))
      .catch((error: LeaseError) => error);
    clearTimeout(overdue);
    this.#budget.ended(number, { held: outcome instanceof HeldError });
    if (this.#inFlight.has(number)) {
      deliver(outcome);
    } else if (!isUnserved(outcome)) {
      hedges.observe(performance.now() - began - ms);
      deliver(outcome);
    }
  }

  #receive(outcome: Result | LeaseError, poll: Poll): void {
    this.#inFlight.delete(poll.number);
    if (this.#settle && !this.#options.signal?.aborted && poll.number >= this.#attempt) {
      // a grant for an abandoned request ID has already ended
      if (isUnserved(outcome)) {
        this.#transport.failed(poll.node, outcome);
      } else {
        this.#transport.served(poll.node);
      }
      if (this.#paced && (outcome instanceof HeldError || !(outcome instanceof LeaseError))) {
        this.#paced = false;
        this.#transport.pacer.admitted();
      }
      if (outcome instanceof LeaseError) {
        this.#failed(outcome, poll);
      } else {
        this.#settle.resolve(outcome);
      }
    }
    this.#endIfOver();
  }

  #failed(error: LeaseError, poll: Poll): void {
    if (error instanceof HeldError) {
      this.#failures = 0;
      if (poll.number >= this.#unknownPoll) {
        this.#request.unknown = undefined;
      }
      this.#held = error;
      if (
        error.record.owner === this.#request.body?.['owner'] &&
        performance.now() - this.#createdAt >= selfWaitWarningMs
      ) {
        this.#transport.warnings.selfWait(error.record.key);
      }
      this.#options.onPoll(error);
    } else if (error instanceof LostError && this.#options.renew()) {
      // A poll was granted, but its response was lost and the lease expired unused.
      this.#attempt = this.#sent + 1;
      this.#request.unknown = undefined;
      this.#failures++;
    } else if (error.metadata['quota'] && error.retryAfterMs === 0) {
      this.#overQuota = true; // an open poll may be granted: the last request determines the outcome
      this.#failures++;
    } else if (
      isUnserved(error) ||
      error.retryAfterMs > 0 ||
      error.reason === 'RESTORING' ||
      (error.reason === 'EXHAUSTED' && poll.number > this.#attempt)
    ) {
      this.#failures++;
      this.#latest = error;
      if (error instanceof OutcomeUnknownError) {
        this.#request.unknown = error;
        this.#unknownPoll = Math.max(this.#unknownPoll, poll.number);
      }
      this.#options.onPoll(error);
    } else {
      if (this.#held && this.#inFlight.size > 0) {
        this.#request.unknown ??= new OutcomeUnknownError(
          `${this.#request.operation}: another poll was still in the queue, and may have been granted`,
        );
      }
      this.#settle?.reject(keepUnknown(this.#request, error));
      return;
    }
    this.#reschedule(poll, error);
  }

  /** Sends the next poll early if none may be queued. */
  #reschedule(poll: Poll, error: LeaseError): void {
    const stranded = isUnserved(error) && poll.node === this.#sentTo; // the newest poll is at a node that does not serve
    if (poll.number < this.#sent && this.#sent >= this.#attempt && !stranded) {
      return; // a newer poll is queued
    }
    if (error.retryAfterMs > 0) {
      void this.#pace(error);
    } else if (this.#failures > 0) {
      this.#starting = true;
      this.#schedule(backoff(this.#failures - 1));
    } else if (this.#budget.denied) {
      this.#schedule(0);
    } else if (poll.early) {
      this.#schedule(secondPollMs);
    }
  }

  async #pace(rejection: LeaseError): Promise<void> {
    clearTimeout(this.#timer);
    this.#paced = true;
    const sent = this.#sent;
    const limit = new Limit(Math.max(0, this.#leftMs), this.#polls.signal);
    await this.#transport.pacer.wait(rejection, limit.signal);
    limit.end();
    if (this.#settle && this.#sent === sent) {
      this.#next();
    }
  }

  #endIfOver(): void {
    if (this.#inFlight.size > 0 || this.#leftMs >= minPollMs) {
      return;
    }
    if (this.#held && this.#failures === 0 && !this.#request.unknown) {
      this.#settle?.reject(this.#held);
    } else {
      this.#settle?.resolve(undefined);
    }
  }

  /** Returns the error of a canceled wait. */
  #canceled(): LeaseError {
    const cause: unknown = this.#options.signal?.reason;
    const text = `${this.#request.operation}: the wait was canceled`;
    const latest = this.#latest ? `; last error: ${this.#latest.message}` : '';
    if (!this.#request.unknown && this.#inFlight.size === 0) {
      return new UnavailableError(text + latest, cause);
    }
    const requestId = this.#request.body!['request_id'] as string;
    this.#request.unknown = new OutcomeUnknownError(
      `${text}; if the key was granted at that moment, it will be released or expire${latest}`,
      cause,
      requestId,
    );
    return this.#request.unknown;
  }
}
