import type { Budget, Priority } from './budget.js';
import { HeldError, type LeaseError } from './errors.js';

/**
 * PollBudget decides which polls of a Wait take a token from the client's budget. For a new wait:
 *
 * 1. Poll 1 is free, as a first attempt.
 * 2. Poll 2 takes a token, because nothing shows yet that the leader has handled poll 1.
 * 3. Poll 1 returns "held" on time, which "confirms" the wait, and earns the token back.
 * 4. Further polls are free, until one fails, is overdue, or stays open beside its successor.
 */
export class PollBudget {
  /** The newest poll with an outcome returned "held" on time. */
  confirmed = false;
  /** A poll has taken a token, which is not earned back yet. */
  paid = false;
  priority: Extract<Priority, 'normal' | 'spare'> = 'normal';
  /** The number of the newest poll with an outcome. Being overdue counts as one. */
  #newestOutcome = 0;

  constructor(readonly budget: Budget) {}

  /** Records that a poll has ended, with a grant if there is no `error`, or is overdue. */
  record(number: number, error: LeaseError | undefined, { overdue }: { overdue: boolean }): void {
    this.budget.earn(error, { paid: this.paid && !overdue });
    if (number >= this.#newestOutcome) {
      this.#newestOutcome = number;
      this.priority = error?.retryAfterMs ? 'spare' : 'normal';
      this.confirmed = error instanceof HeldError && !overdue;
      this.paid &&= !this.confirmed;
    }
  }
}
