/** The age at which data is stale. A watch sends a message at least every 5 seconds. */
export const STALE_MS = 7000;

/**
 * Estimates the cluster clock, as the time in the latest message plus the age of that message.
 *
 * The age is measured with both of the browser's clocks, and the larger result counts. The
 * monotonic clock stops while the computer sleeps, and the wall clock can be set back.
 */
export class ClusterClock {
  #clusterMs = 0;
  #receivedAt = null;

  set(nowMs) {
    this.#clusterMs = nowMs;
    this.#receivedAt = { monotonic: performance.now(), wall: Date.now() };
  }

  /** Milliseconds since the latest message; Infinity before the first. */
  get age() {
    if (this.#receivedAt === null) return Infinity;
    return Math.max(
      performance.now() - this.#receivedAt.monotonic,
      Date.now() - this.#receivedAt.wall,
    );
  }

  get isStale() {
    return this.age > STALE_MS;
  }

  /** The cluster clock now. While it is stale: that of the latest message. */
  now() {
    return this.#clusterMs + (this.isStale ? 0 : this.age);
  }
}
