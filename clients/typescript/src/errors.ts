import type { LeaseRecord } from './types.js';

/** Why something was not done. The names are stable. */
export type Reason =
  | 'LEASE_HELD' | 'LEASE_LOST' | 'FENCED' | 'UNAVAILABLE' | 'OUTCOME_UNKNOWN' | 'INVALID'
  | 'EXHAUSTED' | 'NOT_WAITING' | 'RESTORING' | 'NOT_SUPPORTED' | 'UNAUTHENTICATED' | 'FORBIDDEN'
  | 'COMPACTED' | 'WATCH_TOO_SLOW' | 'WRONG_CLUSTER' | 'ROLLED_BACK';

/** The error of everything here. `reason` says what it is. */
export class LeaseError extends Error {
  override readonly name: string = 'LeaseError';
  /** One of {@link Reason}, or one that a later cluster knows. */
  readonly reason: Reason | (string & {});
  /** What it is about, by name. */
  readonly metadata: Record<string, string>;

  constructor(reason: string, message: string, options?: { cause?: unknown; metadata?: Record<string, string> }) {
    super(message, options?.cause === undefined ? undefined : { cause: options.cause });
    this.reason = reason;
    this.metadata = options?.metadata ?? {};
  }

  /** The minimum time to wait before retrying after `EXHAUSTED`; 0 if waiting is not known to help. */
  get retryAfterMs(): number {
    return Math.max(0, Number(this.metadata['retry_after_ms']) || 0);
  }
}

/** Somebody has an unexpired lease of the key; it may be the same owner. */
export class HeldError extends LeaseError {
  override readonly name = 'HeldError';
  declare readonly reason: 'LEASE_HELD';

  constructor(
    message: string,
    /** The lease in the way. */
    readonly record: LeaseRecord,
    /** The place in line of an acquire that waits: 1 if it is next, 0 if it does not wait. */
    readonly place: number,
  ) {
    super('LEASE_HELD', message);
  }
}

/** The lease is over, or was never that of this owner at this epoch. */
export class LostError extends LeaseError {
  override readonly name = 'LostError';
  declare readonly reason: 'LEASE_LOST';

  constructor(
    message: string,
    /** What there is now; its epoch is 0n if the key was never granted. */
    readonly record: LeaseRecord,
  ) {
    super('LEASE_LOST', message);
  }
}

/** It was certainly not done. Trying again is safe. */
export class UnavailableError extends LeaseError {
  override readonly name = 'UnavailableError';
  declare readonly reason: 'UNAVAILABLE';

  constructor(message: string, cause?: unknown) {
    super('UNAVAILABLE', message, { cause });
  }
}

/**
 * It may have been done, and the answer was lost. Repeat it unchanged, an acquire with the same
 * request id; or read the key.
 */
export class OutcomeUnknownError extends LeaseError {
  override readonly name = 'OutcomeUnknownError';
  declare readonly reason: 'OUTCOME_UNKNOWN';

  constructor(
    message: string,
    cause?: unknown,
    /** With it, another acquire is the same attempt. Undefined for other operations. */
    readonly requestId?: string,
  ) {
    super('OUTCOME_UNKNOWN', message, { cause });
  }
}

/** The request is outside a limit, or misspelt. Nothing was sent, or nothing was done. */
export class InvalidError extends LeaseError {
  override readonly name = 'InvalidError';
  declare readonly reason: 'INVALID';

  constructor(
    /** The option at fault. */
    readonly field: string,
    problem: string,
    limit: string,
  ) {
    super('INVALID', `${field} ${problem}: it must be ${limit}`, { metadata: { field, problem, limit } });
  }
}

/** The node belongs to a different cluster than the client. Nothing was done. */
export class WrongClusterError extends LeaseError {
  override readonly name = 'WrongClusterError';
  declare readonly reason: 'WRONG_CLUSTER';

  constructor(
    /** The cluster ID of the client. */
    readonly expected: string,
    /** The cluster ID of the node. */
    readonly actual: string,
    /** The node's cluster was restored from the expected one. */
    readonly successor = false,
    cause?: unknown,
  ) {
    super('WRONG_CLUSTER', `expected cluster ${expected}, but the node belongs to cluster ${actual}: check the endpoints`, {
      cause, metadata: { expected, actual, successor: String(successor) },
    });
  }
}

/**
 * The cluster has lost changes that it acknowledged, so it may grant an epoch twice. The client stops
 * using it until a restore replaces it. A change that fails with this error may have been applied.
 */
export class RolledBackError extends LeaseError {
  override readonly name = 'RolledBackError';
  declare readonly reason: 'ROLLED_BACK';

  constructor(
    readonly clusterId: string,
    /** The log index that the cluster reported earlier. */
    readonly seen: bigint,
    /** The lower index that it reported afterwards. */
    readonly index: bigint,
  ) {
    super('ROLLED_BACK', `cluster ${clusterId} was rolled back from log index ${seen} to ${index} and may repeat epochs: replace it with "leasenode backup restore"`);
  }
}

/**
 * How a lease has ended. After "lease_expired_locally" it can be held again, if a renewal gets
 * through; the others are final.
 */
export type FenceReason = 'lease_expired_locally' | 'lease_lost' | 'lease_released' | 'holder_closed';

/** What brought the end about. */
export type FenceCause = 'unreachable' | 'rejected' | 'superseded' | 'expired' | 'evicted' | 'rolled_back' | 'released' | 'closed';

/** This process is not the owner, or cannot know that it is: it has to stop. */
export class FencedError extends LeaseError {
  override readonly name = 'FencedError';
  declare readonly reason: 'FENCED';

  constructor(
    readonly key: string,
    readonly epoch: bigint,
    readonly fenceReason: FenceReason,
    readonly fenceCause: FenceCause,
    cause?: unknown,
  ) {
    super('FENCED', `${JSON.stringify(key)} is not held any more at epoch ${epoch} (${fenceReason}, ${fenceCause}): stop`, { cause });
  }
}

/** Reports whether a try with this error was not served: another may be, here or elsewhere. */
export function isUnserved(error: unknown): error is UnavailableError | OutcomeUnknownError | WrongClusterError {
  return error instanceof UnavailableError || error instanceof OutcomeUnknownError || error instanceof WrongClusterError;
}
