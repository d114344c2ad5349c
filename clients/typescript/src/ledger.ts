import type { AcquireRequest } from './acquirerequest.js';
import { OutcomeUnknownError, UnavailableError, isUnserved, type LeaseError } from './errors.js';

/**
 * A poll is an acquire request that the leader keeps in the key's queue for a short time. A client
 * waits for a key by sending one poll after another. This describes a poll that has ended, or is
 * "overdue": still without a response well after it should have ended.
 */
export interface Poll {
  number: number;
  node: string;
  /** It ended after less than half of the time for which it had asked to stay queued. */
  endedEarly: boolean;
}

/**
 * PollLedger numbers the polls of a wait, and tracks whether one may have been granted unnoticed.
 *
 * The polls of a wait overlap, and end in any order. They share a request ID, so once one is
 * granted, later ones return the same grant. For example:
 *
 * 1. Poll 3 gets no response. It may have been granted, so `request.unknownError` is set.
 * 2. Poll 2 returns "held". It is older than poll 3, so the doubt remains.
 * 3. Poll 4 returns "held". It would have returned a grant of poll 3, so the error is cleared.
 */
export class PollLedger {
  readonly #request: AcquireRequest;
  #newest = { number: 0, node: '' };
  /** The polls whose response is still expected: those that are open and not overdue. */
  readonly #expected = new Set<number>();
  /** The first poll with the current request ID. */
  #firstWithCurrentId = 1;
  /** The newest poll that may have been granted without a response. */
  #newestUnknown = 0;

  constructor(request: AcquireRequest) {
    this.#request = request;
  }

  get sentCount(): number {
    return this.#newest.number;
  }

  get expectedCount(): number {
    return this.#expected.size;
  }

  get expectsResponse(): boolean {
    return this.#expected.size > 0;
  }

  /** Records a new poll, and returns its number. */
  add(node: string): number {
    const number = this.#newest.number + 1;
    this.#newest = { number, node };
    this.#expected.add(number);
    return number;
  }

  isExpected(number: number): boolean {
    return this.#expected.has(number);
  }

  stopExpecting(number: number): void {
    this.#expected.delete(number);
  }

  /**
   * Gives all further polls a new request ID. That is needed if a poll was granted unnoticed and
   * its lease has expired, because polls with the old ID then fail.
   */
  replaceId(): void {
    this.#request.replaceId();
    this.#firstWithCurrentId = this.#newest.number + 1;
  }

  hasCurrentId(poll: { number: number }): boolean {
    return poll.number >= this.#firstWithCurrentId;
  }

  /** Whether an earlier poll has the current request ID. */
  hasPredecessor(poll: Poll): boolean {
    return poll.number > this.#firstWithCurrentId;
  }

  /**
   * Whether a newer poll keeps the place in the queue, now that `poll` has ended with `error`. The
   * newest poll does not count if it went to the same node, and that node has failed to serve.
   */
  isStillQueued(poll: Poll, error: LeaseError): boolean {
    const hasSuccessor = poll.number < this.#newest.number && this.hasCurrentId(this.#newest);
    const newestIsAtFailedNode = isUnserved(error) && poll.node === this.#newest.node;
    return hasSuccessor && !newestIsAtFailedNode;
  }

  /** Records that `poll` got no response, and so may have been granted. */
  noteUnknown(poll: Poll, error: OutcomeUnknownError): void {
    this.#request.unknownError = error;
    this.#newestUnknown = Math.max(this.#newestUnknown, poll.number);
  }

  /** Records that `poll` found the key held, which proves that no earlier poll has a grant. */
  noteHeld(poll: Poll): void {
    if (poll.number >= this.#newestUnknown) {
      this.#request.unknownError = undefined;
    }
  }

  /** Records that nobody will read the responses that are still expected. */
  abandon(): void {
    if (this.expectsResponse) {
      this.#request.unknownError ??= new OutcomeUnknownError(
        `${this.#request.operation}: another poll was still in the queue, and may have been granted`,
      );
    }
  }

  /** Records that the caller has canceled the wait, and returns the error for it. */
  cancel(cause: unknown, lastError: LeaseError | undefined): LeaseError {
    const text = `${this.#request.operation}: the wait was canceled`;
    const latest = lastError ? `; last error: ${lastError.message}` : '';
    if (!this.#request.mayBeGranted && !this.expectsResponse) {
      return new UnavailableError(text + latest, cause);
    }
    const requestId = this.#request.body.request_id;
    this.#request.unknownError = new OutcomeUnknownError(
      `${text}; if the key was granted at that moment, it will be released or expire${latest}`,
      cause,
      requestId,
    );
    return this.#request.unknownError;
  }
}
