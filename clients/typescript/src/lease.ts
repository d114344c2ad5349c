/// <reference lib="esnext.disposable" preserve="true" />

import type { CallOptions } from './types.js';

/**
 * Ownership of a key, valid while `check()` does not throw. By default, it is renewed automatically
 * until it is released or lost.
 */
export interface Lease {
  readonly key: string;
  readonly owner: string;
  /**
   * The fencing token. Send it with every read and write, and have the resource reject epochs below
   * the highest it has seen.
   */
  readonly epoch: bigint;
  /**
   * State of the key that was written at this epoch or a lower one counts as erased. Renewals
   * refresh it.
   */
  readonly forgottenAtEpoch: bigint;
  /**
   * Throws a FencedError unless the lease is held. Call it before each exclusive action, with no
   * `await` in between.
   *
   * It reads the clock instead of relying on a timer, so it is correct after a process pause or a
   * long computation. Only the epoch protects against a pause after the check.
   */
  check(): void;
  /** Whether `check()` would not throw. */
  readonly held: boolean;
  /** How long this process stays the owner without another renewal; 0 if it is not. */
  readonly remainingMs: number;
  /**
   * Aborted with a FencedError when the lease is no longer held. Unlike `check()`, it relies on a
   * timer and can be late. A resumed lease has a new signal.
   */
  readonly signal: AbortSignal;
  /**
   * Renews the lease now, as manual renewal requires. The default timeout is the TTL minus the
   * margin.
   */
  renew(options?: CallOptions): Promise<void>;
  /** Marks the key's state up to this epoch as erased for all later owners. */
  forget(options?: CallOptions): Promise<void>;
  /**
   * Fences the lease immediately and then releases it, so finish the work first. The signal and the
   * timeout end only the caller's wait: the release continues. Before `atLeastMs` has passed, the
   * key stays taken until then.
   */
  release(options?: CallOptions): Promise<void>;
  /**
   * Releases the lease at the end of an `await using` block. It waits for at most 3 s, and never
   * throws.
   */
  [Symbol.asyncDispose](): Promise<void>;
  /** Returns the state of the lease for a log, with epochs as decimal strings. */
  toJSON(): Record<string, unknown>;
}
