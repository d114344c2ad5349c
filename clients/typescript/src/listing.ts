import type { WatchMessage, WatchRecord } from './types.js';

/**
 * Listing collects the records with which a watch begins, and passes on the held ones when it is
 * complete. A node omits free keys from its pages, but lists a key again if its lease ends between
 * two pages. No event follows for such a key, so its owner must not reach the application.
 */
export class Listing {
  readonly #records = new Map<string, WatchRecord>();

  /** Takes the records out of `message`, or, if it ends the listing, puts all held ones in. */
  collect(message: WatchMessage): void {
    if (message.reset) {
      this.#records.clear();
    }
    for (const record of message.records) {
      this.#records.set(record.key, record);
    }
    message.records = [];
    if (message.synced) {
      message.records = [...this.#records.values()].filter(
        ({ session, leaseUntilMs }) => session !== 0n || leaseUntilMs > message.nowMs,
      );
      this.#records.clear();
    }
  }
}
