import { InvalidError } from './errors.js';
import type { Lease } from './lease.js';
import { builtin } from './node.js';

/**
 * Detects work that waits for its own key. It does nothing in browsers, which have no async
 * context.
 */
export class Nesting {
  /** Stores, for any running code, the leases of the work that has started it. */
  readonly #enclosing;
  #active = 0;

  constructor() {
    const hooks = builtin('node:async_hooks');
    this.#enclosing = hooks && new hooks.AsyncLocalStorage<Lease[]>();
  }

  /** Calls `work`, so that `lease` encloses everything that it starts. */
  async run<T>(lease: Lease, work: () => Promise<T>): Promise<T> {
    this.#active++;
    try {
      if (!this.#enclosing) {
        return await work();
      }
      return await this.#enclosing.run([...this.#held(), lease], work);
    } finally {
      this.#active--;
      if (this.#active === 0) {
        // While it is enabled, the storage slows every promise and cannot be garbage-collected.
        this.#enclosing?.disable();
      }
    }
  }

  /** Throws if a lease of `key` encloses the caller. */
  check(key: string): void {
    if (this.#held().some((lease) => lease.key === key)) {
      throw new InvalidError(
        'key',
        `${JSON.stringify(key)} is held by the enclosing work, and locks are not reentrant`,
        'another key, unless the work does not await this call and waitMs is set',
      );
    }
  }

  #held(): Lease[] {
    return this.#enclosing?.getStore()?.filter((lease) => lease.held) ?? [];
  }
}
