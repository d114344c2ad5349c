// The leader skips a waiter that has no open request, so a Wait (wait.ts) sends each request before
// the previous one ends. It calls `charge` before each, and reports its progress to `sent`,
// `overdue` and `ended`. The hedge budget is a token bucket that all calls of the client share.

import type { Transport } from './transport.js';

interface OpenPoll {
  node: string;
  /** When its time in the queue is over, by `performance.now()`. */
  endsAt: number;
  /** It still had no response well after `endsAt`. */
  overdue?: boolean;
}

/**
 * PollBudget keeps a wait from piling up polls at a slow leader.
 *
 * A poll is an acquire that the leader keeps in the key's queue for a short time. Until the leader
 * confirms that the wait is queued, a poll that overlaps another is a duplicate, or hedge, and
 * costs a token of the client's hedge budget. See "Waiters" in docs/internals/client-retries.md.
 */
export class PollBudget {
  readonly #transport: Transport;
  /** The open polls by their number, including overdue ones. */
  readonly #open = new Map<number, OpenPoll>();
  /** The highest number of a poll that has ended or is overdue. */
  #lastNotedPoll = 0;
  /** Poll `#lastNotedPoll` got "held" before it was overdue, so the leader has queued the wait. */
  #confirmedQueued = false;
  /** The latest poll took a token. */
  #paid = false;
  #denied = false;

  constructor(transport: Transport) {
    this.#transport = transport;
  }

  /** Whether a poll is due, but had no token. */
  get denied(): boolean {
    return this.#denied;
  }

  /** Pays for another poll if it is a hedge. Sets `denied` if it must not be sent. */
  charge(): void {
    const hedge = this.#isHedge();
    if (hedge) {
      const paid = this.#transport.hedges.spend();
      if (!paid) {
        this.#denied = true;
        return;
      }
    }
    this.#denied = false;
    this.#paid = hedge;
  }

  #isHedge(): boolean {
    if (this.#confirmedQueued) {
      return false;
    }
    // A node lags if it has served nothing since its poll should have ended, while another
    // has. If all open polls are at lagging nodes, a new poll duplicates no work, so it is free.
    const open = [...this.#open.values()];
    const lagging = new Set<string>();
    for (const { node, endsAt, overdue } of open) {
      if (overdue && this.#transport.endpoints.lagsSince(node, endsAt)) {
        lagging.add(node);
      }
    }
    return open.some(({ node }) => !lagging.has(node));
  }

  /**
   * Reports whether an open poll has missed an `endsAt` of `time` or later. A Wait passes the time
   * at which the connections were last replaced, to learn whether the new ones may be dead too.
   */
  isOverdueSince(time: number): boolean {
    return [...this.#open.values()].some(({ overdue, endsAt }) => overdue && endsAt >= time);
  }

  sent(number: number, poll: OpenPoll): void {
    this.#open.set(number, poll);
  }

  overdue(number: number): void {
    this.#open.get(number)!.overdue = true;
    this.#note(number, { queued: false });
  }

  ended(number: number, { held }: { held: boolean }): void {
    this.#note(number, { queued: held && !this.#open.get(number)!.overdue });
    this.#open.delete(number);
  }

  /** Records whether the wait is known to be queued, unless a newer poll has been noted. */
  #note(number: number, { queued }: { queued: boolean }): void {
    if (number < this.#lastNotedPoll) {
      return;
    }
    this.#lastNotedPoll = number;
    this.#confirmedQueued = queued;
    if (queued && this.#paid) {
      // The latest poll was no duplicate after all: the wait needs it to stay in the queue.
      this.#paid = false;
      this.#transport.hedges.refund();
    }
  }
}
