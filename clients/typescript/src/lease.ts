import type { CallOptions } from './types.js';

/**
 * A key that this process owns, for as long as `check()` does not throw. It is renewed by itself
 * until it is released or lost.
 */
export interface Lease {
  readonly key: string;
  readonly owner: string;
  /**
   * The fencing token. Give it to every resource that must not have two writers, and have that
   * refuse a lower one than it has seen.
   */
  readonly epoch: bigint;
  /** State of the key that was written at this epoch or a lower one counts as erased. Renewals refresh it. */
  readonly forgottenAtEpoch: bigint;
  /**
   * Throws a FencedError if this process is not the owner any more. Call it before each act
   * that must be exclusive, without an `await` between the two.
   *
   * It reads the clock and relies on no timer: after a pause of the process, or a long computation,
   * the first call throws. It cannot cover the time after it: the epoch does.
   */
  check(): void;
  /** Whether `check()` would not throw. */
  readonly held: boolean;
  /** How long this process stays the owner without another renewal; 0 if it is not. */
  readonly remainingMs: number;
  /**
   * Is aborted when the lease is no longer held, with the FencedError as its reason. It relies on a
   * timer: see `check()`. After a lease was resumed there is a new one here.
   */
  readonly signal: AbortSignal;
  /** Renews the lease now, which is rarely needed. The default timeout is the TTL minus the margin. */
  renew(options?: CallOptions): Promise<void>;
  /** Declares erased what was written for the key so far, for all later owners. */
  forget(options?: CallOptions): Promise<void>;
  /**
   * Ends the lease: here at once, so finish the work before, and then at the cluster. If that fails,
   * call it again, or let the lease run out. Before `atLeastMs` has passed, it only ends the lease here.
   */
  release(options?: CallOptions): Promise<void>;
}
