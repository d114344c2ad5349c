// The one budget for a client's recovery traffic; see docs/internals/client-retries.md.
//
// First attempts, scheduled renewals and the polls of a confirmed waiter are free. Every other
// request is "paid": it takes a token. The wait for that token is the only backoff.

import { isUnserved, type LeaseError } from './errors.js';
import { settled } from './limit.js';
import { realTime, type Timer } from './realtime.js';

/** Renewals are urgent. Rejected acquires and background work can use only spare tokens. */
const priorities = ['urgent', 'normal', 'spare'] as const;
export type Priority = (typeof priorities)[number];

const burst = 16;
/** Only urgent requests can spend these tokens quickly. */
const reserve = 6;
/** The size of the bucket, which gains a token per second. */
const capacity = burst + reserve;
/** The bucket has spare tokens from this level on. */
const spareLevel = capacity - 3;
/** After this many tokens in a row, a normal request gets one. */
const maxUrgentRun = 3;
const pauseGrowth = 1.4;

/** The budget's rules, without a clock. An outage costs a burst, and then a token per second. */
class Bucket {
  #tokens = capacity;
  #countedAt = -Infinity;
  #takenAt = -Infinity;
  #jitter = 1;

  tokens(now: number): number {
    return Math.max(
      this.#tokens,
      Math.min(capacity, this.#tokens + (now - this.#countedAt) / 1000),
    );
  }

  /** When a token can be taken: 5 ms after the last if the bucket is full, and 1 s if empty. */
  readyAt(priority: Priority): number {
    const usable = priority === 'urgent' ? this.#tokens : this.#tokens - reserve;
    const shrink = pauseGrowth ** Math.max(0, Math.min(burst, usable));
    const pauseMs = this.#tokens > capacity ? 0 : (1000 * this.#jitter) / shrink;
    const needed = priority === 'spare' ? spareLevel : 1;
    const refilledAt = this.#countedAt + 1000 * (needed - this.#tokens);
    return Math.max(this.#takenAt + pauseMs, refilledAt);
  }

  take(now: number, { jitter }: { jitter: number }): void {
    this.#tokens = this.tokens(now) - 1;
    this.#countedAt = now;
    this.#takenAt = now;
    this.#jitter = jitter;
  }

  /** Credits a served attempt. A paid one earns more than it cost, so that a backlog drains. */
  earn(now: number, { paid, backlog }: { paid: boolean; backlog: boolean }): void {
    const tokens = this.tokens(now);
    const gain = paid ? 2 + Math.max(0, capacity - tokens) / 2 : 0.1;
    this.#tokens = Math.min(backlog ? Infinity : capacity, tokens + gain);
    this.#countedAt = now;
  }
}

/** Budget hands out the tokens of a Bucket: by priority, and then in order of arrival. */
export class Budget {
  readonly #bucket = new Bucket();
  readonly #queues: Record<Priority, Set<() => void>> = {
    urgent: new Set(),
    normal: new Set(),
    spare: new Set(),
  };
  /** The tokens in a row that urgent requests got while a normal one waited. */
  #urgentRun = 0;
  /** Runs only while a caller is queued, so it keeps no idle process alive. */
  #timer: Timer | undefined;

  /** Calls `onToken` with a token, possibly at once. If it is queued, it keeps its place. */
  enqueue(onToken: () => void, priority: Priority = 'normal'): void {
    if (!priorities.some((other) => this.#queues[other].has(onToken))) {
      this.#queues[priority].add(onToken);
    }
    this.#handOut();
  }

  /** Removes `onToken` from the queue, and reports whether it was there. */
  dequeue(onToken: () => void): boolean {
    const wasQueued = priorities.some((priority) => this.#queues[priority].delete(onToken));
    if (!this.#hasBacklog) {
      realTime.clearTimeout(this.#timer);
    }
    return wasQueued;
  }

  /** Resolves to true with a token, and to false as soon as `signal` is aborted. */
  async take(signal: AbortSignal | undefined): Promise<boolean> {
    const { promise: token, resolve: onToken } = Promise.withResolvers<void>();
    this.enqueue(onToken);
    const taken = await settled(token, signal);
    this.dequeue(onToken);
    return taken;
  }

  /**
   * Takes tokens for background work, unless callers may need them. It can go one token deeper than
   * rejected acquires, whose backlog would otherwise starve it.
   */
  takeSpare(tokens: number): boolean {
    const isLow = this.#bucket.tokens(realTime.now()) < spareLevel - 1;
    if (isLow || this.#queues.urgent.size > 0 || this.#queues.normal.size > 0) {
      return false;
    }
    for (let i = 0; i < tokens; i++) {
      this.#take();
    }
    return true;
  }

  /** Credits background work. It needs no leader, so it earns nothing for queued requests. */
  earnSpare(): void {
    if (!this.#hasBacklog) {
      this.earn(undefined, { paid: true });
    }
  }

  /** Credits an attempt that has ended with a result or with `error`, if it made progress. */
  earn(error: LeaseError | undefined, { paid }: { paid: boolean }): void {
    if (!error || showsCapacity(error)) {
      this.#bucket.earn(realTime.now(), { paid, backlog: this.#hasBacklog });
      realTime.queueMicrotask(() => this.#handOut()); // after the caller has handled the outcome
    }
  }

  get #hasBacklog(): boolean {
    return priorities.some((priority) => this.#queues[priority].size > 0);
  }

  #take(): void {
    this.#bucket.take(realTime.now(), { jitter: 0.8 + Math.random() / 2 });
  }

  #handOut(): void {
    while (this.#hasBacklog) {
      realTime.clearTimeout(this.#timer);
      let priority = priorities.find((each) => this.#queues[each].size > 0)!;
      const delayMs = this.#bucket.readyAt(priority) - realTime.now();
      if (delayMs > 0) {
        this.#timer = realTime.setTimeout(() => this.#handOut(), Math.ceil(delayMs));
        return;
      }
      const overtakes = priority === 'urgent' && this.#queues.normal.size > 0;
      this.#urgentRun = overtakes ? this.#urgentRun + 1 : 0;
      if (this.#urgentRun > maxUrgentRun) {
        this.#urgentRun = 0;
        priority = 'normal';
      }
      const [onToken] = this.#queues[priority];
      this.dequeue(onToken!);
      this.#take();
      onToken!();
    }
  }
}

/** Reports whether `error` comes from a cluster that works, and is not overloaded. */
function showsCapacity(error: LeaseError): boolean {
  if (error.reason === 'EXHAUSTED') {
    // A quota or a limit of one key is no overload.
    return error.retryAfterMs > 0 && Boolean(error.metadata['quota'] || error.metadata['key']);
  }
  return !['RESTORING', 'ROLLED_BACK'].includes(error.reason) && !isUnserved(error);
}
