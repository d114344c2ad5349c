/** The error of everything here. `reason` says what it is. */
export class LeaseError extends Error {
    name = 'LeaseError';
    /** One of {@link Reason}, or one that a later cluster knows. */
    reason;
    /** What it is about, by name. */
    metadata;
    constructor(reason, message, options) {
        super(message, options?.cause === undefined ? undefined : { cause: options.cause });
        this.reason = reason;
        this.metadata = options?.metadata ?? {};
    }
    /** The minimum time to wait before retrying after `EXHAUSTED`; 0 if waiting is not known to help. */
    get retryAfterMs() {
        return Math.max(0, Number(this.metadata['retry_after_ms']) || 0);
    }
}
/** Somebody has an unexpired lease of the key; it may be the same owner. */
export class HeldError extends LeaseError {
    record;
    place;
    name = 'HeldError';
    constructor(message, 
    /** The lease in the way. */
    record, 
    /** The place in line of an acquire that waits: 1 if it is next, 0 if it does not wait. */
    place) {
        super('LEASE_HELD', message);
        this.record = record;
        this.place = place;
    }
}
/** The lease is over, or was never that of this owner at this epoch. */
export class LostError extends LeaseError {
    record;
    name = 'LostError';
    constructor(message, 
    /** What there is now; its epoch is 0n if the key was never granted. */
    record) {
        super('LEASE_LOST', message);
        this.record = record;
    }
}
/** It was certainly not done. Trying again is safe. */
export class UnavailableError extends LeaseError {
    name = 'UnavailableError';
    constructor(message, cause) {
        super('UNAVAILABLE', message, { cause });
    }
}
/**
 * It may have been done, and the answer was lost. Repeat it unchanged, an acquire with the same
 * request id; or read the key.
 */
export class OutcomeUnknownError extends LeaseError {
    requestId;
    name = 'OutcomeUnknownError';
    constructor(message, cause, 
    /** With it, another acquire is the same attempt. Undefined for other operations. */
    requestId) {
        super('OUTCOME_UNKNOWN', message, { cause });
        this.requestId = requestId;
    }
}
/** The request is outside a limit, or misspelt. Nothing was sent, or nothing was done. */
export class InvalidError extends LeaseError {
    field;
    name = 'InvalidError';
    constructor(
    /** The option at fault. */
    field, problem, limit) {
        super('INVALID', `${field} ${problem}: it must be ${limit}`, { metadata: { field, problem, limit } });
        this.field = field;
    }
}
/** The node belongs to a different cluster than the client. Nothing was done. */
export class WrongClusterError extends LeaseError {
    expected;
    actual;
    successor;
    name = 'WrongClusterError';
    constructor(
    /** The cluster ID of the client. */
    expected, 
    /** The cluster ID of the node. */
    actual, 
    /** The node's cluster was restored from the expected one. */
    successor = false, cause) {
        super('WRONG_CLUSTER', `expected cluster ${expected}, but the node belongs to cluster ${actual}: check the endpoints`, {
            cause, metadata: { expected, actual, successor: String(successor) },
        });
        this.expected = expected;
        this.actual = actual;
        this.successor = successor;
    }
}
/**
 * The cluster has lost changes that it acknowledged, so it may grant an epoch twice. The client stops
 * using it until a restore replaces it. A change that fails with this error may have been applied.
 */
export class RolledBackError extends LeaseError {
    clusterId;
    seen;
    index;
    name = 'RolledBackError';
    constructor(clusterId, 
    /** The log index that the cluster reported earlier. */
    seen, 
    /** The lower index that it reported afterwards. */
    index) {
        super('ROLLED_BACK', `cluster ${clusterId} was rolled back from log index ${seen} to ${index} and may repeat epochs: replace it with "leasenode backup restore"`);
        this.clusterId = clusterId;
        this.seen = seen;
        this.index = index;
    }
}
/** This process is not the owner, or cannot know that it is: it has to stop. */
export class FencedError extends LeaseError {
    key;
    epoch;
    fenceReason;
    fenceCause;
    name = 'FencedError';
    constructor(key, epoch, fenceReason, fenceCause, cause) {
        super('FENCED', `${JSON.stringify(key)} is not held any more at epoch ${epoch} (${fenceReason}, ${fenceCause}): stop`, { cause });
        this.key = key;
        this.epoch = epoch;
        this.fenceReason = fenceReason;
        this.fenceCause = fenceCause;
    }
}
/** Reports whether a try with this error was not served: another may be, here or elsewhere. */
export function isUnserved(error) {
    return error instanceof UnavailableError || error instanceof OutcomeUnknownError || error instanceof WrongClusterError;
}
