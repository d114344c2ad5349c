import type { LeaseRecord } from './types.js';
/** Why something was not done. The names are stable. */
export type Reason = 'LEASE_HELD' | 'LEASE_LOST' | 'FENCED' | 'UNAVAILABLE' | 'OUTCOME_UNKNOWN' | 'INVALID' | 'EXHAUSTED' | 'NOT_WAITING' | 'RESTORING' | 'NOT_SUPPORTED' | 'UNAUTHENTICATED' | 'FORBIDDEN' | 'COMPACTED' | 'WATCH_TOO_SLOW' | 'WRONG_CLUSTER' | 'ROLLED_BACK';
/** The error of everything here. `reason` says what it is. */
export declare class LeaseError extends Error {
    readonly name: string;
    /** One of {@link Reason}, or one that a later cluster knows. */
    readonly reason: Reason | (string & {});
    /** What it is about, by name. */
    readonly metadata: Record<string, string>;
    constructor(reason: string, message: string, options?: {
        cause?: unknown;
        metadata?: Record<string, string>;
    });
    /** The minimum time to wait before retrying after `EXHAUSTED`; 0 if waiting is not known to help. */
    get retryAfterMs(): number;
}
/** Somebody has an unexpired lease of the key; it may be the same owner. */
export declare class HeldError extends LeaseError {
    /** The lease in the way. */
    readonly record: LeaseRecord;
    /** The place in line of an acquire that waits: 1 if it is next, 0 if it does not wait. */
    readonly place: number;
    readonly name = "HeldError";
    readonly reason: 'LEASE_HELD';
    constructor(message: string, 
    /** The lease in the way. */
    record: LeaseRecord, 
    /** The place in line of an acquire that waits: 1 if it is next, 0 if it does not wait. */
    place: number);
}
/** The lease is over, or was never that of this owner at this epoch. */
export declare class LostError extends LeaseError {
    /** What there is now; its epoch is 0n if the key was never granted. */
    readonly record: LeaseRecord;
    readonly name = "LostError";
    readonly reason: 'LEASE_LOST';
    constructor(message: string, 
    /** What there is now; its epoch is 0n if the key was never granted. */
    record: LeaseRecord);
}
/** It was certainly not done. Trying again is safe. */
export declare class UnavailableError extends LeaseError {
    readonly name = "UnavailableError";
    readonly reason: 'UNAVAILABLE';
    constructor(message: string, cause?: unknown);
}
/**
 * It may have been done, and the answer was lost. Repeat it unchanged, an acquire with the same
 * request id; or read the key.
 */
export declare class OutcomeUnknownError extends LeaseError {
    /** With it, another acquire is the same attempt. Undefined for other operations. */
    readonly requestId?: string | undefined;
    readonly name = "OutcomeUnknownError";
    readonly reason: 'OUTCOME_UNKNOWN';
    constructor(message: string, cause?: unknown, 
    /** With it, another acquire is the same attempt. Undefined for other operations. */
    requestId?: string | undefined);
}
/** The request is outside a limit, or misspelt. Nothing was sent, or nothing was done. */
export declare class InvalidError extends LeaseError {
    /** The option at fault. */
    readonly field: string;
    readonly name = "InvalidError";
    readonly reason: 'INVALID';
    constructor(
    /** The option at fault. */
    field: string, problem: string, limit: string);
}
/** The node belongs to a different cluster than the client. Nothing was done. */
export declare class WrongClusterError extends LeaseError {
    /** The cluster ID of the client. */
    readonly expected: string;
    /** The cluster ID of the node. */
    readonly actual: string;
    /** The node's cluster was restored from the expected one. */
    readonly successor: boolean;
    readonly name = "WrongClusterError";
    readonly reason: 'WRONG_CLUSTER';
    constructor(
    /** The cluster ID of the client. */
    expected: string, 
    /** The cluster ID of the node. */
    actual: string, 
    /** The node's cluster was restored from the expected one. */
    successor?: boolean, cause?: unknown);
}
/**
 * The cluster has lost changes that it acknowledged, so it may grant an epoch twice. The client stops
 * using it until a restore replaces it. A change that fails with this error may have been applied.
 */
export declare class RolledBackError extends LeaseError {
    readonly clusterId: string;
    /** The log index that the cluster reported earlier. */
    readonly seen: bigint;
    /** The lower index that it reported afterwards. */
    readonly index: bigint;
    readonly name = "RolledBackError";
    readonly reason: 'ROLLED_BACK';
    constructor(clusterId: string, 
    /** The log index that the cluster reported earlier. */
    seen: bigint, 
    /** The lower index that it reported afterwards. */
    index: bigint);
}
/**
 * How a lease has ended. After "lease_expired_locally" it can be held again, if a renewal gets
 * through; the others are final.
 */
export type FenceReason = 'lease_expired_locally' | 'lease_lost' | 'lease_released' | 'holder_closed';
/** What brought the end about. */
export type FenceCause = 'unreachable' | 'rejected' | 'superseded' | 'expired' | 'evicted' | 'rolled_back' | 'released' | 'closed';
/** This process is not the owner, or cannot know that it is: it has to stop. */
export declare class FencedError extends LeaseError {
    readonly key: string;
    readonly epoch: bigint;
    readonly fenceReason: FenceReason;
    readonly fenceCause: FenceCause;
    readonly name = "FencedError";
    readonly reason: 'FENCED';
    constructor(key: string, epoch: bigint, fenceReason: FenceReason, fenceCause: FenceCause, cause?: unknown);
}
/** Reports whether a try with this error was not served: another may be, here or elsewhere. */
export declare function isUnserved(error: unknown): error is UnavailableError | OutcomeUnknownError | WrongClusterError;
