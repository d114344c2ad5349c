import type { AcquireRequest } from './acquirerequest.js';
import { HeldError, LeaseError, LostError, OutcomeUnknownError, isUnserved } from './errors.js';
import { PollLedger, type Poll } from './ledger.js';
import { onAbort } from './limit.js';
import { keepUnknown } from './outcome.js';
import { PollBudget } from './pollbudget.js';
import { Poller } from './poller.js';
import { PollSlot } from './pollslot.js';
import { realTime, type Timer } from './realtime.js';
import { requestedDelay } from './retry.js';
import type { Transport } from './transport.js';
import type { Result } from './types.js';

/**
 * When to send the second poll. It replaces the first, which then returns "held", so the caller
 * learns the current owner right away.
 */
const secondPollMs = 10;
/** How long the first poll stays queued if the second is late. */
const firstPollMs = 250;
/** The first poll after a failure is short, so that it confirms the wait quickly. */
const rejoinPollMs = 10;
const maxPollMs = 10_000;
/** With less time left, the wait is over. */
const minPollMs = 5;
/**
 * After this time, warn if the key is held by the waiter's own owner name, which suggests a
 * deadlock. Shorter waits are normal when callers in one process take turns at a key.
 */
const selfWaitWarningMs = 10_000;

/** Whether the error is about a quota for which waiting does not help. */
function isHardQuota(error: LeaseError): boolean {
  return Boolean(error.metadata['quota']) && error.retryAfterMs === 0;
}

/**
 * The result of the granted poll. It is 'inconclusive' if the time is up, and the latest polls have
 * failed or got no response, so that the caller has to ask once more.
 */
type WaitOutcome = Result | 'inconclusive';

interface WaitOptions {
  /** How long the caller can use a grant. With `atLeastMs`, the requested TTL can be longer. */
  ttlMs: number;
  /** Counts from when the request was created. */
  waitMs: number;
  /** Even the first poll takes a token. */
  recovery: boolean;
  /** Receives the errors after which the wait continues. */
  onPoll: (error: LeaseError) => void;
  signal?: AbortSignal | undefined;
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
 * See "Waiting for a key" in docs/reference/write-a-client.md.
 */
export class Wait {
  readonly #transport: Transport;
  readonly #request: AcquireRequest;
  readonly #options: WaitOptions;
  /** Knows whether the next poll needs a token. */
  readonly #budget: PollBudget;
  /** Numbers the polls, and tracks whether one may have been granted without a response. */
  readonly #ledger: PollLedger;
  /** Sends each poll, and passes its outcome to `#receive`. */
  readonly #poller: Poller;
  readonly #createdAt = realTime.now();
  /** Cancels the open polls when the wait is over. */
  readonly #cancelPolls = new AbortController();
  readonly #slot = new PollSlot(this.#cancelPolls.signal, () => this.#onSlot());
  /** The polls that have not ended, including overdue ones. */
  #openPolls = 0;
  #timer: Timer | undefined;
  /** Ends `run`. It is undefined once the wait is over. */
  #settle:
    | { resolve: (outcome: WaitOutcome) => void; reject: (error: unknown) => void }
    | undefined;

  /** The wait has no place in the queue: the next poll is the first, or follows a failure. */
  #joiningQueue = true;
  /**
   * The wait had to queue for its slot. Its first poll is then short and is not replaced early, so
   * that it soon passes the slot on, and a grant leaves no poll whose cancellation closes a connection.
   */
  #inBurst = false;
  /** The number of failures since the key was last reported as held. */
  #failures = 0;
  /** A quota was exceeded for which waiting does not help. */
  #overQuota = false;
  /** The cluster has denied access. The wait ends with this, once its open polls have ended. */
  #denial: LeaseError | undefined;
  /** The latest response that the key is held. */
  #lastHeldError: HeldError | undefined;
  /** The latest error that was retried. */
  #lastRetriedError: LeaseError | undefined;

  constructor(transport: Transport, request: AcquireRequest, options: WaitOptions) {
    this.#transport = transport;
    this.#request = request;
    this.#options = options;
    this.#budget = new PollBudget(transport.budget);
    this.#ledger = new PollLedger(request);
    this.#poller = new Poller(transport, request, {
      ttlMs: options.ttlMs,
      budget: this.#budget,
      ledger: this.#ledger,
      signal: this.#cancelPolls.signal,
      onOutcome: (outcome, poll) => this.#receive(outcome, poll),
    });
  }

  /** Waits for the key. Throws a HeldError if it is still held when the time is up. */
  async run(): Promise<WaitOutcome> {
    const { signal } = this.#options;
    const stopListening = onAbort(signal, () => this.#cancel());
    try {
      return await new Promise((resolve, reject) => {
        // Stop queuing first: a poll that followed the outcome could be granted.
        const finishing =
          <T>(settle: (outcome: T) => void) =>
          (outcome: T) => {
            this.#transport.budget.dequeue(this.#onToken);
            this.#slot.finish();
            settle(outcome);
          };
        this.#settle = { resolve: finishing(resolve), reject: finishing(reject) };
        if (signal?.aborted) {
          this.#cancel();
        } else {
          this.#sendNextPoll();
        }
      });
    } finally {
      this.#settle = undefined;
      stopListening();
      realTime.clearTimeout(this.#timer);
      this.#cancelPolls.abort(new Error('the wait is over'));
    }
  }

  get #running(): boolean {
    return this.#settle !== undefined;
  }

  /** For how much longer polls may be sent. */
  get #pollingLeftMs(): number {
    const stopped = this.#overQuota || this.#denial;
    return stopped ? 0 : this.#request.began + this.#options.waitMs - realTime.now();
  }

  #scheduleNextPoll(ms: number): void {
    realTime.clearTimeout(this.#timer);
    this.#timer = realTime.setTimeout(() => this.#sendNextPoll(), ms);
  }

  /** Time in the queue counts against the lease, so a poll lasts at most a quarter of the TTL. */
  #nextPollLengthMs(): number {
    const joiningMs = this.#ledger.sentCount === 0 && !this.#inBurst ? firstPollMs : rejoinPollMs;
    const longestMs = this.#joiningQueue ? joiningMs : maxPollMs;
    return Math.floor(Math.min(longestMs, this.#options.ttlMs / 4, this.#pollingLeftMs));
  }

  #onSlot(): void {
    this.#inBurst = this.#ledger.sentCount === 0;
    this.#sendNextPoll();
  }

  readonly #onToken = (): void => {
    this.#budget.paid = true;
    this.#sendNextPoll({ hasToken: true });
  };

  /** Sends the next poll if there is time for one, or queues for its slot or token. */
  #sendNextPoll({ hasToken } = { hasToken: false }): void {
    const ms = this.#nextPollLengthMs();
    const hasPolled = this.#ledger.sentCount > 0;
    if (ms <= 0 || (hasPolled && ms < minPollMs)) {
      this.#endIfOver();
      return;
    }
    const leaderKeepsUp = this.#budget.confirmed && this.#ledger.expectedCount <= 1;
    const isFree = hasPolled ? leaderKeepsUp : !this.#options.recovery;
    const { pollSlots } = this.#transport;
    const hasSlot = this.#slot.admit(isFree ? pollSlots.first : pollSlots[this.#budget.priority]);
    if (!hasSlot || (!isFree && !hasToken)) {
      if (this.#pollingLeftMs < Infinity) {
        this.#scheduleNextPoll(this.#pollingLeftMs); // ends the wait if it is not admitted
      }
      if (hasSlot) {
        this.#transport.budget.enqueue(this.#onToken, this.#budget.priority);
      }
      return;
    }

    this.#transport.budget.dequeue(this.#onToken);
    this.#openPolls++;
    void this.#poller.send(ms).finally(() => this.#onPollEnded());

    const nextMs = (ms * 3) / 4; // before this poll ends, so that the wait keeps its place
    this.#inBurst &&= !hasPolled;
    const joiningMs = this.#inBurst ? firstPollMs : Math.min(secondPollMs, nextMs);
    this.#scheduleNextPoll(this.#joiningQueue ? joiningMs : nextMs);
    this.#joiningQueue = false;
  }

  /** Passes the slot on after the last open poll, so that a failing wait does not block others. */
  #onPollEnded(): void {
    this.#openPolls--;
    const hadSlot = this.#openPolls === 0 && this.#slot.leave();
    const wantedToken = hadSlot && this.#transport.budget.dequeue(this.#onToken);
    if (wantedToken) {
      this.#scheduleNextPoll(0); // it needs a slot first
    }
  }

  /** Handles the outcome of a poll. A grant ends the wait. */
  #receive(outcome: Result | LeaseError, poll: Poll): void {
    const waiting = this.#running && !this.#options.signal?.aborted;
    // Polls with an earlier request ID are ignored. Any grant that they carry has already ended.
    if (waiting && this.#ledger.hasCurrentId(poll)) {
      this.#reportToTransport(outcome, poll);
      if (outcome instanceof LeaseError) {
        this.#handleError(outcome, poll);
      } else {
        this.#settle?.resolve(outcome);
      }
    }
    this.#endIfOver();
  }

  /** Lets the client's other calls learn of the node's health. */
  #reportToTransport(outcome: Result | LeaseError, poll: Poll): void {
    if (isUnserved(outcome)) {
      this.#transport.failed(poll.node, outcome);
    } else {
      this.#transport.served(poll.node);
    }
  }

  /** Handles a poll without a grant: plans the next one, or ends the wait if that cannot help. */
  #handleError(error: LeaseError, poll: Poll): void {
    if (error instanceof HeldError) {
      this.#noteHeld(error, poll);
    } else if (error instanceof LostError) {
      // A poll was granted, but its response was lost and the lease expired unused.
      if (!this.#request.canReplaceId) {
        this.#giveUp(error);
        return;
      }
      this.#ledger.replaceId();
      this.#failures++;
    } else if (isHardQuota(error)) {
      // Stop polling, but do not fail yet, because an open poll may still be granted.
      this.#overQuota = true;
      this.#failures++;
    } else if (this.#lastHeldError && ['UNAUTHENTICATED', 'FORBIDDEN'].includes(error.reason)) {
      // Giving up on an open poll would make the outcome unknown, and so hide the reason.
      this.#denial = error;
    } else if (this.#isRetryable(error, poll)) {
      this.#noteRetryable(error, poll);
    } else {
      this.#giveUp(error);
      return;
    }
    // Normally a newer poll has already taken this one's place, and the schedule stands.
    if (!this.#ledger.isStillQueued(poll, error)) {
      this.#reschedule(poll, error);
    }
  }

  /** Handles the normal end of a poll: the key is held, so no earlier poll has a grant either. */
  #noteHeld(error: HeldError, poll: Poll): void {
    this.#failures = 0;
    this.#ledger.noteHeld(poll);
    this.#slot.finish();
    this.#lastHeldError = error;
    this.#transport.upkeep.stayConnected = true;
    if (this.#budget.confirmed) {
      const wasHeldBack = this.#transport.budget.dequeue(this.#onToken);
      if (wasHeldBack || this.#inBurst) {
        this.#scheduleNextPoll(0);
      }
    }

    const sameOwner = error.record.owner === this.#request.body.owner;
    if (sameOwner && realTime.now() - this.#createdAt >= selfWaitWarningMs) {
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
      return this.#ledger.hasPredecessor(poll);
    }
    return isUnserved(error);
  }

  #noteRetryable(error: LeaseError, poll: Poll): void {
    this.#failures++;
    this.#lastRetriedError = error;
    if (error instanceof OutcomeUnknownError) {
      this.#ledger.noteUnknown(poll, error);
    }
    this.#options.onPoll(error);
  }

  /** Ends the wait with `error`, or with an unknown outcome if a poll may have been granted. */
  #giveUp(error: LeaseError): void {
    if (this.#lastHeldError) {
      // The wait has been in the queue, so a poll that is still open may yet be granted. If there
      // is one, this makes the outcome unknown.
      this.#ledger.abandon();
    }
    this.#settle?.reject(keepUnknown(this.#request, error));
  }

  /** Adjusts the time of the next poll, because the end of `poll` may have left none queued. */
  #reschedule(poll: Poll, error: LeaseError): void {
    if (!(error instanceof HeldError)) {
      // The poll has failed. Join the queue anew, after any delay that the cluster asks for.
      if (error.retryAfterMs > 0) {
        this.#transport.budget.dequeue(this.#onToken);
      }
      this.#joiningQueue = true;
      this.#scheduleNextPoll(Math.min(requestedDelay(error), Math.max(0, this.#pollingLeftMs)));
    } else if (poll.endedEarly) {
      // `poll` was the newest, and has left the queue long before the next is due. Rejoin soon.
      this.#scheduleNextPoll(secondPollMs);
    }
  }

  /** Ends the wait if its time is up and no response is expected. */
  #endIfOver(): void {
    if (this.#ledger.expectsResponse || this.#pollingLeftMs >= minPollMs) {
      return;
    }
    const certainlyHeld =
      this.#lastHeldError && this.#failures === 0 && !this.#request.mayBeGranted;
    if (this.#denial) {
      this.#giveUp(this.#denial);
    } else if (certainlyHeld) {
      this.#settle?.reject(this.#lastHeldError);
    } else {
      this.#settle?.resolve('inconclusive');
    }
  }

  #cancel(): void {
    const cause: unknown = this.#options.signal?.reason;
    this.#settle?.reject(this.#ledger.cancel(cause, this.#lastRetriedError));
  }
}
