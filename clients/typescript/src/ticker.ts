import type { Clock } from './clock.js';
import { configureTimer } from './limit.js';
import { realTime, type Timer } from './realtime.js';
import { maxSleepMs } from './timing.js';

/**
 * Ticker calls `onTick` at the earliest time that was requested. Timers stop while a machine
 * sleeps, so it ticks after `maxSleepMs` at the latest.
 */
export class Ticker {
  #timer: Timer | undefined;
  #requestedAt = Infinity;
  #keepAlive = false;

  constructor(
    readonly clock: Clock,
    readonly onTick: () => void,
  ) {}

  /** Whether the timer keeps a Node.js process alive. */
  set keepAlive(keepAlive: boolean) {
    this.#keepAlive = keepAlive;
    configureTimer(this.#timer, { keepAlive });
  }

  /** Requests a tick at `at`, unless an earlier one was requested. */
  request(at: number): void {
    if (at < this.#requestedAt) {
      realTime.clearTimeout(this.#timer);
      this.#requestedAt = at;
      const delayMs = Math.min(maxSleepMs, Math.max(0, at - this.clock()));
      this.#timer = realTime.setTimeout(() => this.onTick(), Math.ceil(delayMs));
      configureTimer(this.#timer, { keepAlive: this.#keepAlive });
    }
  }

  /** Lets the next request replace the earlier ones. `onTick` calls it when it has served them. */
  forgetRequests(): void {
    this.#requestedAt = Infinity;
  }

  stop(): void {
    realTime.clearTimeout(this.#timer);
    this.forgetRequests();
  }
}
