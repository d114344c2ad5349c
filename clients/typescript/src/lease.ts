import type { CallOptions } from './types.js';

/**
 * Ownership of a key, valid while `check()` does not throw. It is renewed automatically until it is released
 * or lost.
 */
export interface Lease {
  readonly key: string;
  readonly owner: string;
  /**
   * The fencing token. Send it with every write, and have the resource reject epochs below the highest it has
   * seen.
   */
  readonly epoch: bigint;
  /** State of the key that was written at this epoch or a lower one counts as erased. Renewals refresh it. */
  readonly forgottenAtEpoch: bigint;
  /**
   * Throws a FencedError unless the lease is held. Call it before each exclusive action, with no `await` in
   * between.
   *
   * It reads the clock instead of relying on a timer, so it is correct after a process pause or a long
   * computation. Only the epoch protects against a pause after the check.
   */
  check(): void;
  /** Whether `check()` would not throw. */
  readonly held: boolean;
  /** How long this process stays the owner without another renewal; 0 if it is not. */
  readonly remainingMs: number;
  /**
   * Aborted with a FencedError when the lease is no longer held. Unlike `check()`, it relies on a timer and
   * can be late. A resumed lease has a new signal.
   */
  readonly signal: AbortSignal;
  /** Renews the lease now, which is rarely needed. The default timeout is the TTL minus the margin. */
  renew(options?: CallOptions): Promise<void>;
  /** Marks the key's state up to this epoch as erased for all later owners. */
  forget(options?: CallOptions): Promise<void>;
  /**
   * Fences the lease immediately and then releases it, so finish the work first. On failure, retry or let the
   * lease expire. Before `atLeastMs` has passed, it only fences the lease.
   */
  release(options?: CallOptions): Promise<void>;
}
