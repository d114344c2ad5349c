import { Watch } from './watch.js';

/** How many log entries to read for events from before the page was opened. */
const LOOK_BACK = 20_000;

/**
 * Reads the events before a position, "CLUSTER:LOG_INDEX", with a watch that starts in the past.
 * It calls onDone(events) with at least the last maxEvents, or onDone(null) if it fails.
 */
export class Replay {
  #cluster;
  #endIndex;
  #prefix;
  #maxEvents;
  #onDone;
  #watch;
  #events = [];

  constructor({ position, prefix, maxEvents }, onDone) {
    const [, cluster, index] = /^(.*):(\d+)$/.exec(position);
    this.#cluster = cluster;
    this.#endIndex = Number(index); // log indexes stay far below 2^53, so this is exact
    this.#prefix = prefix;
    this.#maxEvents = maxEvents;
    this.#onDone = onDone;
    const startIndex = Math.max(this.#endIndex - LOOK_BACK, 0);
    this.#readFrom(startIndex, ({ error }) => this.#retryIfCompacted(error));
  }

  close() {
    this.#watch.close();
  }

  #readFrom(index, onInterrupted) {
    const onMessage = (message) => {
      this.#events.push(...message.events);
      if (this.#events.length > 2 * this.#maxEvents) {
        this.#events = this.#events.slice(-this.#maxEvents);
      }
      const index = message.position === '' ? -1 : Number(message.position.split(':').pop());
      if (index >= this.#endIndex) this.#finish();
    };
    const position = `${this.#cluster}:${index}`;
    this.#watch = new Watch({ prefix: this.#prefix }, { onMessage, onInterrupted }, position);
  }

  /** If the node no longer has such old events, retries once from its oldest. */
  #retryIfCompacted(error) {
    this.close();
    const oldest = error?.metadata?.oldest;
    if (error?.reason === 'COMPACTED' && oldest !== undefined) {
      const oldestIndex = Number(oldest.split(':').pop());
      this.#readFrom(oldestIndex, () => this.#fail());
    } else {
      this.#fail();
    }
  }

  #fail() {
    this.close();
    this.#onDone(null);
  }

  #finish() {
    this.close();
    this.#onDone(this.#events.filter((event) => Number(event.index) <= this.#endIndex));
  }
}
