import type { Lease } from './lease.js';

/**
 * RunningWork tracks the work of Holder.run, and keeps the process alive meanwhile. Node.js would
 * otherwise exit if the work waits only for its signal.
 */
export class RunningWork {
  readonly #runs = new Map<Lease, Promise<unknown>>();

  constructor(readonly renewer: { keepAlive: boolean }) {}

  get leases(): Lease[] {
    return [...this.#runs.keys()];
  }

  get pendingRuns(): Iterable<Promise<unknown>> {
    return this.#runs.values();
  }

  uses(lease: Lease): boolean {
    return this.#runs.has(lease);
  }

  run<T>(lease: Lease, work: () => Promise<T>): Promise<T> {
    // Start the work in a microtask, after it is registered. Otherwise, a `shutdown()` from within
    // the work would release its lease as idle.
    const run = Promise.resolve().then(work);
    this.#runs.set(lease, run);
    this.renewer.keepAlive = true;
    return run.finally(() => {
      this.#runs.delete(lease);
      this.renewer.keepAlive = this.#runs.size > 0;
    });
  }
}
