import { realTime, type Timer } from './realtime.js';
import { maxSleepMs } from './timing.js';

interface AlarmOptions {
  /** Returns the time until the alarm is due. It may be negative or infinite. */
  leftMs: () => number;
  onDue: () => void;
}

/**
 * Alarm calls `onDue` at a time that can move, such as a lease's hard deadline. Timers stop while a
 * machine sleeps, so it checks the time at least every `maxSleepMs`.
 */
export class Alarm {
  readonly #options: AlarmOptions;
  #timer: Timer | undefined;

  constructor(options: AlarmOptions) {
    this.#options = options;
  }

  /** Starts the alarm. Call it again if its time may have moved earlier. */
  schedule(): void {
    this.cancel();
    const sleepMs = Math.max(0, Math.min(maxSleepMs, this.#options.leftMs()));
    this.#timer = realTime.setTimeout(() => this.#check(), sleepMs);
  }

  cancel(): void {
    realTime.clearTimeout(this.#timer);
  }

  #check(): void {
    if (this.#options.leftMs() > 0) {
      this.schedule();
    } else {
      this.#options.onDue();
    }
  }
}
