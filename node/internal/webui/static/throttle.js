/** The maximum fraction of time spent rendering. */
const MAX_BUSY_SHARE = 1 / 5;

/** The shortest delay before a scheduled update. */
const MIN_UPDATE_DELAY_MS = 100;

/** An update that takes less than this is cheap enough to run at every tick. */
const CHEAP_UPDATE_MS = 20;

/**
 * Spaces out slow updates, so that the page stays responsive with many leases: if one takes 60 ms,
 * the next waits for 300 ms.
 */
export class UpdateThrottle {
  #update;
  #timer = null;
  #updateMs = 0; // how long an update takes

  constructor(update) {
    this.#update = update;
  }

  get isCheap() {
    return this.#updateMs < CHEAP_UPDATE_MS;
  }

  schedule() {
    const delay = Math.max(MIN_UPDATE_DELAY_MS, this.#updateMs / MAX_BUSY_SHARE);
    this.#timer ??= setTimeout(() => this.runNow(), delay);
  }

  runNow() {
    clearTimeout(this.#timer);
    this.#timer = null;
    const begin = performance.now();
    this.#update();
    // One slow update, such as the first, should not delay the next ones much. So the estimate can
    // at most double each time, plus 10 ms to get it away from zero.
    this.#updateMs = Math.min(performance.now() - begin, 2 * this.#updateMs + 10);
  }
}
