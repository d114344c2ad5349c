// A Wait (wait.ts) waits for a held key by sending "polls": acquires that the leader keeps in the
// key's queue for a short time. The leader skips a waiter that has no open poll, so each poll is
// sent before the previous one ends.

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
 * If 1,000 waits kept polling on schedule while the leader is slow, its backlog would multiply. So
 * a poll that may only duplicate an open poll, a "hedge", takes a token from a bucket that all
 * calls of the client share. For a new wait:
 *
 * 1. Poll 1 is free, because no other poll is open.
 * 2. Poll 2 takes a token, because nothing shows yet that the leader has handled poll 1.
 * 3. Poll 1 returns "held" on time, which confirms that the wait is queued. The token is refunded.
 * 4. Further polls are free, until one fails or is overdue.
 *
 * For each poll, call `charge`. Unless it is `denied`, call `sent`, then `overdue` if the response
 * is late, and finally `ended`. See "Waiters" in docs/internals/client-retries.md.
 */
export class PollBudget {
  readonly #transport: Transport;
  /** The open polls by their number, including overdue ones. */
  readonly #open = new Map<number, OpenPoll>();
  /** The wait is known to be queued: the newest poll with an outcome returned "held" on time. */
  #confirmedQueued = false;
  /** The number of that poll. Being overdue counts as an outcome. */
  #newestReportedPoll = 0;
  /** The latest poll took a token. */
  #latestPollPaid = false;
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
    this.#latestPollPaid = hedge;
  }

  #isHedge(): boolean {
    if (this.#confirmedQueued) {
      return false;
    }
    // A node "lags" if it has served nothing since its poll should have ended, while another node
    // has. Such a node is probably not working on that poll. So a new poll is a duplicate only if
    // some poll is open at a node that does not lag.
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
   * Reports whether a poll that should have ended at or after `time` is overdue. If the connections
   * were replaced at `time`, this suggests that the new ones are dead too.
   */
  isOverdueSince(time: number): boolean {
    return [...this.#open.values()].some(({ overdue, endsAt }) => overdue && endsAt >= time);
  }

  sent(number: number, poll: OpenPoll): void {
    this.#open.set(number, poll);
  }

  overdue(number: number): void {
    this.#open.get(number)!.overdue = true;
    this.#updateQueued(number, { queued: false });
  }

  ended(number: number, { held }: { held: boolean }): void {
    const heldOnTime = held && !this.#open.get(number)!.overdue;
    this.#updateQueued(number, { queued: heldOnTime });
    this.#open.delete(number);
  }

  /** Updates `#confirmedQueued` from poll `number`, unless a newer poll has already done so. */
  #updateQueued(number: number, { queued }: { queued: boolean }): void {
    if (number < this.#newestReportedPoll) {
      return;
    }
    this.#newestReportedPoll = number;
    this.#confirmedQueued = queued;
    if (queued && this.#latestPollPaid) {
      // The latest poll was no duplicate after all: the wait needs it to stay in the queue.
      this.#latestPollPaid = false;
      this.#transport.hedges.refund();
    }
  }
}
