// Client.acquire runs a Wait when it is given `waitMs`.
//
// A node "serves" a request if it returns a result or a definite error, such as that the key is
// held. `isUnserved` matches the other errors. A request is "overdue" if it has no response well
// after it should have ended. An overloaded cluster rejects requests with a retry delay, and
// `transport.pacer` then spaces the retries of the whole client until they are "admitted" again.

import { PollBudget } from './budget.js';
import {
  HeldError,
  LeaseError,
  LostError,
  OutcomeUnknownError,
  UnavailableError,
  isUnserved,
} from './errors.js';
import { Limit, onAbort } from './limit.js';
import { keepUnknown } from './outcome.js';
import { backoff, pollHedgeMs } from './retry.js';
import type { Request, Transport } from './transport.js';
import type { Result } from './types.js';
import { noResponseError } from './unanswered.js';

/**
 * When to send the second poll. It replaces the first, which then returns "held", so the caller
 * learns the current owner right away.
 */
const secondPollMs = 10;
/** How long the first poll stays queued if the second is late. */
const firstPollMs = 250;
const maxPollMs = 10_000;
/** With less time left, the wait is over. */
const minPollMs = 5;
/**
 * When a poll's time in the queue is over, the client waits one more TTL for its response, within
 * these bounds. A grant that took longer than a TTL to arrive would have expired.
 */
const minPollTimeoutMs = 2000;
const maxPollTimeoutMs = 30_000;
const maxWaitedMs = 600_000;
/** How soon to try again after the PollBudget has held a poll back. */
const budgetIntervalMs = 250;
/**
 * After this time, warn if the key is held by the waiter's own owner name, which suggests a
 * deadlock. Shorter waits are normal when callers in one process take turns at a key.
 */
const selfWaitWarningMs = 10_000;

/**
 * Returns the fields that make an acquire a poll of `ms`. Among polls with one request ID, the
 * leader keeps the one with the highest `waited_ms`, which is the newest.
 */
export function pollFields(ms: number, waitBegan: number): Record<string, number> {
  return {
    wait_ms: ms,
    waited_ms: Math.min(maxWaitedMs, Math.floor(performance.now() - waitBegan)),
  };
}

/** Whether the error is about a quota for which waiting does not help. */
function isHardQuota(error: LeaseError): boolean {
  return Boolean(error.metadata['quota']) && error.retryAfterMs === 0;
}

interface Poll {
  number: number;
  node: string;
  /** It ended in the first half of its time in the queue. */
  endedEarly: boolean;
}

interface WaitOptions {
  /** How long the caller can use a grant. With `atLeastMs`, the requested TTL can be longer. */
  ttlMs: number;
  /** When the caller began to wait, by `performance.now()`. `waitMs` counts from then. */
  began: number;
  waitMs: number;
  /** Receives the errors after which the wait continues. */
  onPoll: (error: LeaseError) => void;
  signal?: AbortSignal | undefined;
  /** Gives the request a new ID after a grant has ended unused. Returns false if it must not. */
  replaceId: () => boolean;
}

/**
 * Wait is an acquire in a key's wait queue.
 *
 * It sends "polls": acquires with one request ID, each of which the leader keeps in the queue for a
 * short time. The leader skips a waiter without an open poll, so each poll is sent before the
 * previous one ends. The lease counts from when the granted poll was sent.
 *
 * For example, with a TTL of 8 s a poll lasts up to 2 s, and the next follows after 1.5 s:
 *
 *        0 ms  Poll 1 joins the queue.
 *       10 ms  Poll 2 replaces it. Poll 1 returns "held", with the current owner.
 *     1510 ms  Poll 3 replaces poll 2, which returns "held".
 *     1900 ms  The owner releases the key, and poll 3 is granted. The lease counts from 1510 ms.
 *
 * One timer calls `#sendNextPoll`, and `#receive` handles each outcome. While a poll may have been
 * granted without a response, the request's `unknownError` is set, so that the caller is not told
 * that nothing happened. See "Waiting for a key" in docs/reference/write-a-client.md.
 */
export class Wait {
  readonly #transport: Transport;
  readonly #request: Request<Result>;
  readonly #options: WaitOptions;
  /** Limits the polls that pile up at a slow cluster, by charging tokens for them. */
  readonly #budget: PollBudget;
  readonly #createdAt = performance.now();
  /** Cancels the open polls when the wait is over. */
  readonly #cancelPolls = new AbortController();
  #timer: ReturnType<typeof setTimeout> | undefined;
  /** Ends `run`. It is undefined once the wait is over. */
  #settle:
    | { resolve: (granted: Result | undefined) => void; reject: (error: unknown) => void }
    | undefined;

  /** The number of the newest poll. */
  #newestPoll = 0;
  /** The next poll is the first, or follows a failure. */
  #joiningQueue = true;
  /** The endpoint of the newest poll. */
  #newestPollNode = '';
  /**
   * The number of the newest poll that may have been granted without a response. Only a "held"
   * response to this poll or a later one proves that it was not.
   */
  #newestUnknownPoll = 0;
  /** The first poll with the current request ID. */
  #firstPollWithId = 1;
  /** The numbers of the open polls that are not overdue. */
  readonly #onTimePolls = new Set<number>();

  /** The number of failures since the key was last reported as held. */
  #failures = 0;
  /** A quota was exceeded for which waiting does not help. */
  #overQuota = false;
  /** No poll has been admitted since the latest rejection with a retry delay. */
  #awaitingAdmission = false;
  /** The latest response that the key is held. */
  #lastHeldError: HeldError | undefined;
  /** The latest error that was retried. */
  #lastRetriedError: LeaseError | undefined;

  constructor(transport: Transport, request: Request<Result>, options: WaitOptions) {
    this.#transport = transport;
    this.#request = request;
    this.#options = options;
    this.#budget = new PollBudget(transport);
  }

  /**
   * Waits for the key. Returns undefined if the wait ended inconclusively; the caller must then
   * send a non-waiting acquire. Sets the request's `unknownError` if a poll may have been granted.
   */
  async run(): Promise<Result | undefined> {
    const { signal } = this.#options;
    const stopListening = onAbort(signal, () => this.#settle?.reject(this.#cancellationError()));
    try {
      return await new Promise((resolve, reject) => {
        this.#settle = { resolve, reject };
        if (signal?.aborted) {
          reject(this.#cancellationError());
        } else {
          this.#sendNextPoll();
        }
      });
    } finally {
      this.#settle = undefined;
      stopListening();
      clearTimeout(this.#timer);
      this.#cancelPolls.abort(new Error('the wait is over'));
    }
  }

  get #running(): boolean {
    return this.#settle !== undefined;
  }

  get #leftMs(): number {
    return this.#overQuota ? 0 : this.#options.began + this.#options.waitMs - performance.now();
  }

  #scheduleNextPoll(ms: number): void {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#sendNextPoll(), ms);
  }

  /** Sends the next poll, if there is time and budget for one. */
  #sendNextPoll(): void {
    const longestMs = this.#joiningQueue ? firstPollMs : maxPollMs;
    // Time in the queue counts against the lease, so a poll lasts at most a quarter of the TTL.
    const ms = Math.floor(Math.min(longestMs, this.#options.ttlMs / 4, this.#leftMs));
    const hasPolled = this.#newestPoll > 0;
    if (ms <= 0 || (hasPolled && ms < minPollMs)) {
      this.#endIfOver();
      return;
    }
    this.#budget.charge();
    if (this.#budget.denied) {
      this.#scheduleNextPoll(Math.min(budgetIntervalMs, this.#leftMs));
      return;
    }

    this.#newestPoll++;
    void this.#poll(this.#newestPoll, ms);

    const nextMs = (ms * 3) / 4;
    this.#scheduleNextPoll(this.#joiningQueue ? Math.min(secondPollMs, nextMs) : nextMs);
    this.#joiningQueue = false;
  }

  /** Sends a poll that stays queued for `ms`, and passes its outcome to `#receive`. */
  async #poll(number: number, ms: number): Promise<void> {
    const node = this.#transport.endpoints.current;
    const began = performance.now();
    const request = {
      ...this.#request,
      body: { ...this.#request.body, ...pollFields(ms, this.#options.began) },
    };
    const timeoutMs = Math.min(maxPollTimeoutMs, Math.max(minPollTimeoutMs, this.#options.ttlMs));
    const limit = new Limit(ms + timeoutMs, this.#cancelPolls.signal);
    const { connections, hedges } = this.#transport;
    // An overdue poll suggests that the pooled connections are dead. Bypass them (`fresh`), unless
    // they have been replaced since.
    const fresh = this.#budget.isOverdueSince(connections.replacedAt);
    const deliver = (outcome: Result | LeaseError): void =>
      this.#receive(outcome, { number, node, endedEarly: performance.now() - began < ms / 2 });

    // An overdue poll counts as failed, so that the next goes elsewhere. It stays open: it may
    // carry the grant.
    const overdueMs = ms + Math.max(pollHedgeMs, hedges.delay());
    const overdueTimer = setTimeout(() => {
      this.#budget.overdue(number);
      deliver(noResponseError(request, node, 'no response yet'));
    }, overdueMs);

    this.#budget.sent(number, { node, endsAt: began + ms });
    this.#onTimePolls.add(number);
    this.#newestPollNode = node;
    const sending = this.#transport.send(node, { ...request, fresh }, limit.signal);
    const outcome = await connections.longRead(limit, sending).catch((error: LeaseError) => error);

    clearTimeout(overdueTimer);
    this.#budget.ended(number, { held: outcome instanceof HeldError });
    const wasOverdue = !this.#onTimePolls.has(number);
    if (!wasOverdue) {
      deliver(outcome);
    } else if (!isUnserved(outcome)) {
      // The poll was counted as failed, but its node was only slow. Record the latency, from which
      // `hedges.delay()` derives when later polls are overdue.
      hedges.observe(performance.now() - began - ms);
      deliver(outcome);
    }
  }

  /**
   * Handles the outcome of a poll. A slow poll can have two: that it is overdue, and its response.
   */
  #receive(outcome: Result | LeaseError, poll: Poll): void {
    this.#onTimePolls.delete(poll.number);
    const waiting = this.#running && !this.#options.signal?.aborted;
    // Polls with an earlier request ID are ignored. Any grant that they carry has already ended.
    if (waiting && poll.number >= this.#firstPollWithId) {
      if (isUnserved(outcome)) {
        this.#transport.failed(poll.node, outcome);
      } else {
        this.#transport.served(poll.node);
      }

      const admitted = outcome instanceof HeldError || !(outcome instanceof LeaseError);
      if (this.#awaitingAdmission && admitted) {
        this.#awaitingAdmission = false;
        this.#transport.pacer.admitted();
      }

      if (outcome instanceof LeaseError) {
        this.#handleError(outcome, poll);
      } else {
        this.#settle?.resolve(outcome);
      }
    }
    this.#endIfOver();
  }

  /** Handles a poll without a grant: plans the next one, or ends the wait if that cannot help. */
  #handleError(error: LeaseError, poll: Poll): void {
    if (error instanceof LostError) {
      // A poll was granted, but its response was lost and the lease expired unused.
      const replaced = this.#options.replaceId();
      if (!replaced) {
        this.#giveUp(error);
        return;
      }
      this.#firstPollWithId = this.#newestPoll + 1;
      this.#request.unknownError = undefined;
      this.#failures++;
    } else if (error instanceof HeldError) {
      this.#noteHeld(error, poll);
    } else if (isHardQuota(error)) {
      // Stop polling, but do not fail yet, because an open poll may still be granted.
      this.#overQuota = true;
      this.#failures++;
    } else if (this.#isRetryable(error, poll)) {
      this.#noteRetryable(error, poll);
    } else {
      this.#giveUp(error);
      return;
    }
    this.#reschedule(poll, error);
  }

  /** Handles the normal end of a poll: the key is held, so no earlier poll has a grant either. */
  #noteHeld(error: HeldError, poll: Poll): void {
    this.#failures = 0;
    if (poll.number >= this.#newestUnknownPoll) {
      this.#request.unknownError = undefined;
    }
    this.#lastHeldError = error;

    const sameOwner = error.record.owner === this.#request.body?.['owner'];
    if (sameOwner && performance.now() - this.#createdAt >= selfWaitWarningMs) {
      this.#transport.warnings.selfWait(error.record.key);
    }
    this.#options.onPoll(error);
  }

  #isRetryable(error: LeaseError, poll: Poll): boolean {
    if (error.retryAfterMs > 0 || error.reason === 'RESTORING') {
      return true;
    }
    if (error.reason === 'EXHAUSTED') {
      // For example, the key's queue is full. That ends the wait at its first poll. After that, an
      // earlier poll may have a place in the queue, so keep trying.
      return poll.number > this.#firstPollWithId;
    }
    return isUnserved(error);
  }

  #noteRetryable(error: LeaseError, poll: Poll): void {
    this.#failures++;
    this.#lastRetriedError = error;
    if (error instanceof OutcomeUnknownError) {
      this.#request.unknownError = error;
      this.#newestUnknownPoll = Math.max(this.#newestUnknownPoll, poll.number);
    }
    this.#options.onPoll(error);
  }

  /** Ends the wait with `error`, or with an unknown outcome if a poll may have been granted. */
  #giveUp(error: LeaseError): void {
    if (this.#lastHeldError && this.#onTimePolls.size > 0) {
      this.#request.unknownError ??= new OutcomeUnknownError(
        `${this.#request.operation}: another poll was still in the queue, and may have been granted`,
      );
    }
    this.#settle?.reject(keepUnknown(this.#request, error));
  }

  /** Adjusts the time of the next poll, if the end of `poll` may have left none in the queue. */
  #reschedule(poll: Poll, error: LeaseError): void {
    // A newer poll with the current request ID keeps the place in the queue, unless it went to the
    // node that has just failed.
    const hasNewerPoll =
      poll.number < this.#newestPoll && this.#newestPoll >= this.#firstPollWithId;
    const newestIsAtFailedNode = isUnserved(error) && poll.node === this.#newestPollNode;
    if (hasNewerPoll && !newestIsAtFailedNode) {
      return;
    }

    if (error.retryAfterMs > 0) {
      void this.#delayForOverload(error);
    } else if (this.#failures > 0) {
      this.#joiningQueue = true;
      this.#scheduleNextPoll(backoff(this.#failures - 1));
    } else if (this.#budget.denied) {
      // A poll was held back for lack of a token. Now that this one has ended, it may need none.
      this.#scheduleNextPoll(0);
    } else if (poll.endedEarly) {
      // Something has displaced the newest poll from the queue.
      this.#scheduleNextPoll(secondPollMs);
    }
  }

  /** Delays the next poll for as long as an overloaded cluster needs. */
  async #delayForOverload(rejection: LeaseError): Promise<void> {
    clearTimeout(this.#timer);
    this.#awaitingAdmission = true;
    const newestBeforeDelay = this.#newestPoll;
    const limit = new Limit(Math.max(0, this.#leftMs), this.#cancelPolls.signal);
    await this.#transport.pacer.wait(rejection, limit.signal);
    limit.end();
    // Continue unless the wait has ended, or another poll was sent meanwhile.
    if (this.#running && this.#newestPoll === newestBeforeDelay) {
      this.#sendNextPoll();
    }
  }

  /** Ends the wait if its time is up and no response is expected. */
  #endIfOver(): void {
    if (this.#onTimePolls.size > 0 || this.#leftMs >= minPollMs) {
      return;
    }
    // Report that the key is held only if that is certain. Otherwise the caller must ask again.
    if (this.#lastHeldError && this.#failures === 0 && !this.#request.unknownError) {
      this.#settle?.reject(this.#lastHeldError);
    } else {
      this.#settle?.resolve(undefined);
    }
  }

  /** Returns the error of a canceled wait. */
  #cancellationError(): LeaseError {
    const cause: unknown = this.#options.signal?.reason;
    const text = `${this.#request.operation}: the wait was canceled`;
    const latest = this.#lastRetriedError ? `; last error: ${this.#lastRetriedError.message}` : '';
    if (!this.#request.unknownError && this.#onTimePolls.size === 0) {
      return new UnavailableError(text + latest, cause);
    }
    const requestId = this.#request.body!['request_id'] as string;
    this.#request.unknownError = new OutcomeUnknownError(
      `${text}; if the key was granted at that moment, it will be released or expire${latest}`,
      cause,
      requestId,
    );
    return this.#request.unknownError;
  }
}
