import { access, reportIfDenied } from './api.js';
import { ClusterClock } from './clock.js';
import { duration } from './format.js';

/** The time between two requests. */
const POLL_MS = 2000;

/** The delay after a denial, unless access changes. It is long because the node logs each one. */
export const DENIED_MS = 60_000;

/**
 * A value that cannot be watched, and is read with load(). There is no timer: poll() sends a request
 * when one is due, so polling stops when nothing displays the value.
 */
export class Polled {
  /** The latest value that was read, or null. */
  value = null;
  /** Why the latest request failed, or null. */
  error = null;
  /** When the request for value began, on the clock of performance.now(). */
  askedAt = -Infinity;
  #clock = new ClusterClock();
  #load;
  #onRead;
  #dueAt = 0;
  #attemptedAt = 0;
  #isReading = false;

  constructor(load, onRead) {
    this.#load = load;
    this.#onRead = onRead;
  }

  /** What the user must know about value: that it is missing or old. '' if it is current. */
  get caveat() {
    if (this.value !== null) {
      return this.#clock.isStale ? `As of ${duration(this.#clock.age)} ago.` : '';
    }
    return this.error === null ? 'Loading…' : `Unavailable: ${this.error.message}`;
  }

  /** Reads the value again, after any request in progress, whose response may be outdated. */
  refresh() {
    this.#dueAt = 0;
    this.poll();
  }

  async poll() {
    const began = performance.now();
    const isDue = began >= this.#dueAt || access.changedAt > this.#attemptedAt;
    if (this.#isReading || !isDue || document.hidden) return;
    this.#attemptedAt = began;
    this.#isReading = true;
    this.#dueAt = began + POLL_MS;
    try {
      this.value = await this.#load();
      this.error = null;
      this.askedAt = began;
      this.#clock.set(0);
    } catch (error) {
      this.error = error;
      if (this.value !== null) reportIfDenied(error);
      if (error.isFinal && this.#dueAt > 0) this.#dueAt = began + DENIED_MS;
    }
    this.#isReading = false;
    this.#onRead();
  }
}
