import { InvalidError } from './errors.js';
import type { Lease } from './lease.js';
import { builtin } from './node.js';

/** Detects work that waits for its own key. It does nothing in browsers, which have no async context. */
export class Nesting {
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
      return await (this.#enclosing?.run([...this.#held(), lease], work) ?? work());
    } finally {
      if (--this.#active === 0) {
        this.#enclosing?.disable(); // an enabled storage slows every promise, and is never collected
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
