import { jsonFields } from './json.js';
import type { LeaseRecord } from './types.js';

/** A stable error code. */
export type Reason =
  | 'LEASE_HELD'
  | 'LEASE_LOST'
  | 'SESSION_LOST'
  | 'FENCED'
  | 'UNAVAILABLE'
  | 'OUTCOME_UNKNOWN'
  | 'INVALID'
  | 'EXHAUSTED'
  | 'NOT_WAITING'
  | 'RESTORING'
  | 'NOT_SUPPORTED'
  | 'UNAUTHENTICATED'
  | 'FORBIDDEN'
  | 'COMPACTED'
  | 'WATCH_TOO_SLOW'
  | 'WRONG_CLUSTER'
  | 'ROLLED_BACK'
  | 'TENANT_ID_INVALID';

/** The base class of this package's errors. */
export class LeaseError extends Error {
  override readonly name: string = 'LeaseError';
  /** One of {@link Reason}, or a code added by a newer server. */
  readonly reason: Reason | (string & {});
  /** Details that depend on the reason. */
  readonly metadata: Record<string, string>;

  constructor(
    reason: string,
    message: string,
    options?: { cause?: unknown; metadata?: Record<string, string> },
  ) {
    super(message, options?.cause === undefined ? undefined : { cause: options.cause });
    this.reason = reason;
    this.metadata = options?.metadata ?? {};
  }

  /**
   * The minimum time to wait before retrying after `EXHAUSTED`; 0 if waiting is not known to help.
   */
  get retryAfterMs(): number {
    return Math.max(0, Number(this.metadata['retry_after_ms']) || 0);
  }

  /** Returns the message and the fields for a log, except for the request ID, which is secret. */
  toJSON(): Record<string, unknown> {
    const cause =
      this.cause === undefined || this.cause instanceof LeaseError
        ? this.cause
        : String(this.cause);
    return { ...jsonFields(this), message: this.message, cause, requestId: undefined };
  }
}

/** The key has an unexpired lease, possibly of the same owner. */
export class HeldError extends LeaseError {
  override readonly name = 'HeldError';
  declare readonly reason: 'LEASE_HELD';

  constructor(
    message: string,
    /** The current lease. */
    readonly record: LeaseRecord,
    /** The position in the wait queue: 1 if next, 0 if the acquire did not wait. */
    readonly queuePosition: number,
  ) {
    super('LEASE_HELD', message);
  }
}

/** The lease has ended, or never belonged to this owner and epoch. */
export class LostError extends LeaseError {
  override readonly name = 'LostError';
  declare readonly reason: 'LEASE_LOST';

  constructor(
    message: string,
    /** The current record. Its epoch is 0n if the key was never granted. */
    readonly record: LeaseRecord,
  ) {
    super('LEASE_LOST', message);
  }
}

/** The request was not applied, and is safe to retry. */
export class UnavailableError extends LeaseError {
  override readonly name = 'UnavailableError';
  declare readonly reason: 'UNAVAILABLE';

  constructor(message: string, cause?: unknown) {
    super('UNAVAILABLE', message, { cause });
  }
}

/**
 * The request may have been applied. Read the key, or retry unchanged (an acquire with the same
 * request ID).
 */
export class OutcomeUnknownError extends LeaseError {
  override readonly name = 'OutcomeUnknownError';
  declare readonly reason: 'OUTCOME_UNKNOWN';

  constructor(
    message: string,
    cause?: unknown,
    /** Pass this to `acquire` to retry safely. Undefined for other operations. */
    readonly requestId?: string,
  ) {
    super('OUTCOME_UNKNOWN', message, { cause });
  }
}

/** The request has an invalid or unknown option, and was not applied. */
export class InvalidError extends LeaseError {
  override readonly name = 'InvalidError';
  declare readonly reason: 'INVALID';

  constructor(
    /** The invalid option. */
    readonly field: string,
    problem: string,
    limit: string,
  ) {
    super('INVALID', `${field} ${problem}: it must be ${limit}`, {
      metadata: { field, problem, limit },
    });
  }
}

/** A tenant ID or its input is invalid. The message never contains the value. */
export class InvalidTenantError extends LeaseError {
  override readonly name = 'InvalidTenantError';
  declare readonly reason: 'TENANT_ID_INVALID';

  constructor(
    /** "key", "issuer", "subject", "tenant_id", "organization_id" or "root". */
    readonly field: string,
    limit: string,
  ) {
    super('TENANT_ID_INVALID', `${field} must be ${limit}`, { metadata: { field, limit } });
  }
}

/** The node belongs to a different cluster than the client. The request was not applied. */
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
    super(
      'WRONG_CLUSTER',
      `expected cluster ${expected}, but the node belongs to cluster ${actual}: check the endpoints; if the cluster was replaced on purpose, restart the client without the old ID`,
      {
        cause,
        metadata: { expected, actual, successor: String(successor) },
      },
    );
  }
}

/**
 * The cluster has lost changes that it acknowledged, so it may grant an epoch twice. The client
 * stops using it until a restore replaces it. A change that fails with this error may have been
 * applied.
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
    super(
      'ROLLED_BACK',
      `cluster ${clusterId} was rolled back from log index ${seen} to ${index} and may repeat epochs: save a backup, and restore it into a new cluster (leasenode init --restore)`,
    );
  }
}

/**
 * Why a lease is not held. A renewal can resume it after "lease_expired_locally"; the other reasons
 * are final.
 */
export type FenceReason =
  | 'lease_expired_locally'
  | 'lease_lost'
  | 'lease_released'
  | 'holder_closed';

/** The event that fenced a lease. */
export type FenceCause =
  | 'unreachable'
  | 'rejected'
  | 'superseded'
  | 'expired'
  | 'evicted'
  | 'rolled_back'
  | 'released'
  | 'closed';

/** This process can no longer be sure that it owns the key, and must stop working on it. */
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
    super(
      'FENCED',
      `${JSON.stringify(key)} is no longer held at epoch ${epoch} (${fenceReason}, ${fenceCause})`,
      { cause },
    );
  }
}

/**
 * Returns the rejection in `error` if it says to retry after a delay. It is the error's cause if an
 * earlier attempt has left the outcome unknown.
 */
export function rejectionWithDelay(error: unknown): LeaseError | undefined {
  const rejection = error instanceof OutcomeUnknownError ? error.cause : error;
  if (rejection instanceof LeaseError && rejection.retryAfterMs > 0) {
    return rejection;
  }
  return undefined;
}

/** Reports whether no node served the attempt, so that it should be retried. */
export function isUnserved(
  error: unknown,
): error is UnavailableError | OutcomeUnknownError | WrongClusterError {
  return (
    error instanceof UnavailableError ||
    error instanceof OutcomeUnknownError ||
    error instanceof WrongClusterError
  );
}
