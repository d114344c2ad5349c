import { get, isDenial } from './api.js';
import { DENIED_MS } from './polled.js';

/** The pause between requests, which count against the rate quota of the user's identity. */
const PACE_MS = 100;

/** The backoff after a failed request. */
const RETRY_MS = 2000;

/**
 * Finds out the TTLs of listed leases, without which an overdue renewal goes unnoticed. A record has
 * no TTL, and a lease whose owner has stopped has no more events. So this reads the time of its
 * latest grant or renewal from the key's history: one key at a time, the earliest expiry first.
 */
export class TtlFinder {
  #wanted = new Set(); // rows of LeaseRows
  #isRunning = false;
  #onFound;

  constructor(onFound) {
    this.#onFound = onFound;
  }

  /** Sets row.ttl and row.isRenewed in the background, unless an event does so first. */
  want(row) {
    if (row.isTtlLost) return;
    this.#wanted.add(row);
    if (!this.#isRunning) this.#run();
  }

  /** Forgets the rows that have not been looked up yet. */
  cancel() {
    this.#wanted.clear();
  }

  async #run() {
    this.#isRunning = true;
    await null; // let the caller add the rest of its rows
    for (let row = this.#takeNext(); row !== undefined; row = this.#takeNext()) {
      let pause = PACE_MS;
      try {
        await findTtl(row);
        this.#onFound();
      } catch (error) {
        // A denial may end with a new token or permission.
        const isDenied = isDenial(error);
        row.isTtlLost = error.isFinal && !isDenied;
        pause = isDenied ? DENIED_MS : RETRY_MS;
      }
      await new Promise((resolve) => setTimeout(resolve, pause));
    }
    this.#isRunning = false;
  }

  #takeNext() {
    if (document.hidden) return undefined; // drawing the rows again resumes the work
    let next;
    for (const row of this.#wanted) {
      if (row.ttl > 0 || row.isTtlLost || row.endedAt !== undefined) {
        this.#wanted.delete(row);
      } else if (next === undefined || row.until < next.until) {
        next = row;
      }
    }
    this.#wanted.delete(next);
    return next;
  }
}

async function findTtl(row) {
  const { entries } = await get('v1/history', { key: row.key, page_size: 1000 });
  if (row.ttl > 0) return;
  row.isReleased ||= entries.some(({ epoch, op }) => epoch === row.epoch && op === 'release');
  const latest = entries.findLast(
    ({ epoch, op }) => epoch === row.epoch && (op === 'acquire' || op === 'renew'),
  );
  if (latest === undefined || latest.at_ms >= row.until) {
    row.isTtlLost = true;
    return;
  }
  row.ttl = row.until - latest.at_ms;
  row.isRenewed = latest.op === 'renew';
}
