import { batches } from './batch.js';
import type { Grant } from './grant.js';

/** Each open request needs a connection, and nodes limit the connections of a host. */
const maxOpenBatches = 32;

/** RenewalQueue has the leases whose renewal is yet to be sent, and sends them in batches. */
export class RenewalQueue {
  readonly #queued = new Set<Grant>();
  #openBatches = 0;

  constructor(readonly send: (batch: Grant[], when: { inRound: boolean }) => Promise<unknown>) {}

  has(grant: Grant): boolean {
    return this.#queued.has(grant);
  }

  add(grant: Grant): void {
    this.#queued.add(grant);
  }

  delete(grant: Grant): void {
    this.#queued.delete(grant);
  }

  /** Sends the queued renewals, up to the limit on open batches. Each response sends more. */
  flush({ inRound } = { inRound: false }): void {
    for (const batch of batches(this.#queued)) {
      if (this.#openBatches === maxOpenBatches) {
        return;
      }
      this.#openBatches++;
      batch.forEach((grant) => this.#queued.delete(grant));
      void this.send(batch, { inRound }).finally(() => {
        this.#openBatches--;
        this.flush();
      });
    }
  }
}
