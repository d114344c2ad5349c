import type { LeaseError } from './errors.js';
import { settled, sleep } from './limit.js';
import { requestedDelay } from './retry.js';

const minSpacingMs = 1;
const maxSpacingMs = 1000;

/**
 * Pacer spaces the retries of acquires that an overloaded cluster has rejected, so that their rate
 * does not grow with the number of keys.
 */
export class Pacer {
  #spacingMs = 0;
  #retriedAt = -Infinity;
  #queue: Promise<void> = Promise.resolve();

  /** Resolves to true when it is time to retry, or to false when `signal` is aborted. */
  async wait(rejection: LeaseError, signal: AbortSignal): Promise<boolean> {
    if (rejection.metadata['quota'] || rejection.metadata['key']) {
      // A quota or a limit of one key is no sign of overload, so it needs no spacing.
      return sleep(requestedDelay(rejection), signal);
    }
    this.#spacingMs = Math.min(Math.max(2 * this.#spacingMs, minSpacingMs), maxSpacingMs);
    await sleep(requestedDelay(rejection), signal);

    // The retries take turns. Each waits until the spacing has passed since the previous one.
    this.#queue = this.#queue.then(async () => {
      const delayMs = Math.max(0, this.#retriedAt + this.#spacingMs - performance.now());
      const slept = await sleep(delayMs, signal);
      if (slept) {
        this.#retriedAt = performance.now();
      }
    });
    return settled(this.#queue, signal);
  }

  /** Records that a retry was granted, or found its key held. */
  admitted(): void {
    this.#spacingMs /= 2;
  }
}
