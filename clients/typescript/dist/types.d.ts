import type { LeaseError } from './errors.js';
/** What the cluster keeps of a key. */
export interface LeaseRecord {
    /** What is owned: 1 to 512 bytes. */
    key: string;
    /** Who has the latest lease. */
    owner: string;
    /** The fencing token: one more at each grant. 0n if the key has no record. */
    epoch: bigint;
    /** How long the lease has to go at most; 0 if the key is free. */
    remainingMs: number;
    /** When the lease is over, on the cluster clock. Do not compare it with a clock of yours. */
    leaseUntilMs: number;
    /** State written at or below this epoch counts as erased; 0n for none. */
    forgottenAtEpoch: bigint;
    /** The lease was taken away from its owner, and cannot be renewed. */
    evicted: boolean;
    /** What the owner tells about itself. Empty in the result of a renewal and in a "renewed" event. */
    attributes: Record<string, string>;
}
/** The answer to a call about one key. */
export interface Answer extends LeaseRecord {
    /** False if a change found its work done already. */
    changed: boolean;
    /**
     * When the answered try was sent, on the clock of the client: a lease has `remainingMs` from
     * then on, and not from the arrival of the answer.
     */
    sentAt: number;
}
/** Bounds of a call. */
export interface CallOptions {
    /** Ends the call. The error then has the signal's reason as its cause. */
    signal?: AbortSignal | undefined;
    /** How long the call may take, with all its tries; that of the client by default. */
    timeoutMs?: number | undefined;
}
export interface RenewBatchOptions extends CallOptions {
    /** Is called at least every 2 s until a node has served the call, with the reason for the delay. */
    onDelay?: (error: LeaseError) => void;
}
/** Names a lease. */
export interface LeaseName {
    key: string;
    owner: string;
    epoch: bigint;
}
/** A page of a listing. */
export interface Page<T> {
    items: T[];
    /** For the next page; empty on the last. */
    nextPageToken: string;
}
/** One granted operation. */
export interface HistoryEntry {
    /** Position in the log. */
    index: bigint;
    /** "acquire", "renew", "release", "forget", "evict", "retire" or "restore". */
    op: string;
    key: string;
    owner: string;
    epoch: bigint;
    /** The cluster clock at which it was decided. */
    atMs: number;
    /** The leader's time of day, for people to read. */
    wallTime: string;
    /** Who has evicted the owner or retired the key; empty if that is not known. */
    by: string;
}
/** One who waits for a key. */
export interface Waiter {
    /** 1 for the next to be granted the key. */
    position: number;
    owner: string;
    waitedMs: number;
    /** It has no request with the leader now: it is between two, or gone. */
    absent: boolean;
}
/** A record as a watch tells it: what a lease has to go is `leaseUntilMs - nowMs`. */
export type WatchRecord = Omit<LeaseRecord, 'remainingMs'>;
/** Something that has happened to a key. */
export interface WatchEvent {
    /** "acquired", "renewed", "released", "forgotten", "expired", "evicted", "retired", "restored". */
    event: string;
    /** The record after it. That of a retired key is from before. */
    record: WatchRecord;
    index: bigint;
    atMs: number;
    wallTime: string;
}
/** One message of a watch. One comes at least every 5 seconds, also if nothing happens. */
export interface WatchMessage {
    /** A listing begins: what was told before counts no longer. */
    reset: boolean;
    /** Parts of the listing. The last of a key counts; one of epoch 0n takes back an earlier one. */
    records: WatchRecord[];
    /** The listing is complete. */
    synced: boolean;
    /** What has happened, in order. */
    events: WatchEvent[];
    /** Where a later watch can go on; empty if it cannot go on here. */
    position: string;
    /** The cluster clock at the position. */
    nowMs: number;
}
