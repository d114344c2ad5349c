import type { Transport } from './transport.js';

interface OpenPoll {
  node: string;
  /** When its time in the queue is over, by `performance.now()`. */
  endsAt: number;
  overdue?: boolean;
}

/** PollBudget charges the extra polls of one wait to the client's hedge budget: see docs/reference/write-a-client.md. */
export class PollBudget {
  readonly #transport: Transport;
  /** By number, including overdue polls. */
  readonly #open = new Map<number, OpenPoll>();
  /** The highest number of a poll that has ended or is overdue. */
  #newest = 0;
  /** That poll reported on time that the key is held. */
  #queued = false;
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

  /** Reports whether the wait may send a poll now, and takes a token if that is a hedge. */
  allow(): boolean {
    const { endpoints, hedges } = this.#transport;
    const open = [...this.#open.values()];
    const silent = new Set(
      open
        .filter(({ node, endsAt, overdue }) => overdue && endpoints.isSilentSince(node, endsAt))
        .map(({ node }) => node),
    );
    const hedge = !this.#queued && open.some(({ node }) => !silent.has(node));
    this.#denied = hedge && !hedges.spend();
    if (!this.#denied) {
      this.#paid = hedge;
    }
    return !this.#denied;
  }

  /** Reports whether an open poll is overdue that should have ended after `time`. */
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

  #note(number: number, { queued }: { queued: boolean }): void {
    if (number < this.#newest) {
      return;
    }
    this.#newest = number;
    this.#queued = queued;
    if (queued && this.#paid) {
      // the wait needs that poll to stay in the queue
      this.#paid = false;
      this.#transport.hedges.refund();
    }
  }
}
