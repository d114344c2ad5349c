import { type Clock } from './clock.js';
import { LeaseError, type HeldError, type RolledBackError, type WrongClusterError } from './errors.js';
import { type Fetch } from './transport.js';
import type { Answer, CallOptions, HistoryEntry, LeaseName, LeaseRecord, Page, RenewBatchOptions, Waiter, WatchMessage } from './types.js';
/** Options of a {@link Client}. */
export interface ClientOptions {
    /** The cluster to use, as shown by `leasenode status`. By default, the first one that responds. */
    clusterId?: string | undefined;
    /**
     * Is called for each attempt that fails because a node belongs to another cluster or the cluster was
     * rolled back. Waits, renewals and watches may keep retrying until an operator intervenes.
     */
    onClusterError?: (error: WrongClusterError | RolledBackError, endpoint: string) => void;
    /**
     * Receives a warning when no node has served a request for about 5 s, a node belongs to another or a
     * rolled-back cluster, a renewal is rejected, or a lease is fenced or lost.
     * Warnings are repeated rarely. By default they go to stderr, or the browser's console.
     */
    onWarning?: (message: string) => void;
    /** How long a call may take, with all its tries; 10 s by default. */
    timeoutMs?: number;
    /** Shows the nodes who this is, if they want to know. A function is called for each try. */
    token?: string | (() => string | Promise<string>);
    /** Sends the requests in place of the platform's: for client certificates, proxies and tests. */
    fetch?: Fetch;
    /** Measures the leases in place of the system's; for tests. */
    clock?: Clock;
}
/** What is asked for with {@link Client.acquire}. */
export interface AcquireOptions extends CallOptions {
    key: string;
    owner: string;
    /** How long the lease lasts without a renewal: 100 to 86,400,000. */
    ttlMs: number;
    /** Lengthens the grant to this time, if that is more than `ttlMs`: at most 86,400,000. */
    atLeastMs?: number;
    /** Retry `EXHAUSTED` errors that have a retry delay, until the timeout. A wait always retries them. */
    retryExhausted?: boolean;
    /**
     * Names the attempt, so that another call with it is the same attempt: 1 to 64 bytes. It is a
     * secret: who knows it can take the lease. The tries of one call always have the same.
     */
    requestId?: string;
    /** What the owner tells about itself: at most 32 pairs, and 4096 bytes. */
    attributes?: Record<string, string>;
    /**
     * How long to wait in line for the key; may be Infinity. Without it, a held key is refused.
     * `timeoutMs` does not include it.
     */
    waitMs?: number;
    /** Is called when it becomes known who has the key, and when that or the place in line changes. */
    onWaiting?: (held: HeldError) => void;
}
/** Which keys are listed. */
export interface ListOptions extends CallOptions {
    /** All keys without it. */
    prefix?: string;
    /** Only keys whose lease is not over. */
    heldOnly?: boolean;
    /** 1 to 1000; 100 by default. */
    pageSize?: number;
    /** The `nextPageToken` of the page before. */
    pageToken?: string;
}
/** What is watched: one key, or all that begin with a prefix. */
export interface WatchOptions {
    key?: string;
    prefix?: string;
    /** Tell renewals, too. */
    renewals?: boolean;
    /** Begin with a listing of what there is. If events are missed, there is a new listing. */
    sync?: boolean;
    /** Go on after this position. */
    after?: string;
    /** Ends the watch. */
    signal?: AbortSignal;
}
/**
 * A client of a cluster. Each call is retried and hedged across the nodes until it is served, or its
 * time is over. The error says which: "UNAVAILABLE" if it was certainly not done, and
 * "OUTCOME_UNKNOWN" if it may have been.
 *
 * An answer is no right to act for longer than it says. To own keys, use a Holder.
 */
export declare class Client {
    #private;
    /** Measures `sentAt` of the answers. */
    readonly clock: Clock;
    /** Takes the addresses of nodes, in any order: `http://10.0.0.1:7401`. It does not connect. */
    constructor(endpoints: readonly string[], options?: ClientOptions);
    /** The ID of the pinned cluster; empty until it is known. It changes only when the client follows a restore. */
    get clusterId(): string;
    /**
     * Is aborted with a {@link RolledBackError} when the client detects a rollback. Once the client has
     * followed a restore, this is a new signal.
     */
    get rolledBack(): AbortSignal;
    /** Acquires a key. If it is held, throws a {@link HeldError}, or waits in line with `waitMs`. */
    acquire(options: AcquireOptions): Promise<Answer>;
    /** Renews a lease: it then lasts `ttlMs` from now. */
    renew(options: LeaseName & {
        ttlMs: number;
    } & CallOptions): Promise<Answer>;
    /** Renews up to 1000 leases in one request. There is an answer or an error for each, in order. */
    renewBatch(renewals: readonly (LeaseName & {
        ttlMs: number;
    })[], options?: RenewBatchOptions): Promise<(Answer | LeaseError)[]>;
    /**
     * Ends a lease, so that others need not wait for its end. Only for the owner itself, once it has
     * stopped. With `to`, the key goes to that owner if it waits, and else nothing is done.
     */
    release(options: LeaseName & {
        to?: string;
    } & CallOptions): Promise<Answer>;
    /** Ends up to 1000 leases in one request. */
    releaseBatch(releases: readonly LeaseName[], options?: CallOptions): Promise<(Answer | LeaseError)[]>;
    /** Declares the state of a key erased that was written up to this epoch. It cannot be undone. */
    forget(options: LeaseName & CallOptions): Promise<Answer>;
    /** Reads a key. One that was never granted has epoch 0n. */
    get(key: string, options?: CallOptions): Promise<Answer>;
    /** Lists keys, in the order of their bytes, a page at a time. */
    list(options?: ListOptions): Promise<Page<LeaseRecord>>;
    /**
     * Reads what was granted for a key, for those with a prefix, or for all, in the order of the log, and
     * from an index on.
     */
    history(options?: {
        key?: string;
        prefix?: string;
        fromIndex?: bigint;
        pageSize?: number;
        pageToken?: string;
    } & CallOptions): Promise<Page<HistoryEntry>>;
    /** Lists who waits for a key: the first 100, and how many there are. */
    waiters(key: string, options?: CallOptions): Promise<{
        waiters: Waiter[];
        total: number;
    }>;
    /**
     * Watches keys. It goes on at another node when one fails, and ends when `signal` is aborted, or
     * you leave the loop:
     *
     *     for await (const { records, events } of client.watch({ prefix: 'orders/', sync: true })) {}
     */
    watch(options: WatchOptions): AsyncGenerator<WatchMessage, void>;
}
/** Returns the query of a URL, without what is undefined. */
export declare function queryOf(values: Record<string, unknown>): string;
