import type { Client } from './client.js';
import { type HeldError, type LeaseError } from './errors.js';
import type { Lease } from './lease.js';
import type { CallOptions } from './types.js';
/** Options of a {@link Holder}. */
export interface HolderOptions {
    /** The name of this process, for people and other holders. Make it unique, for instance with the host's. */
    owner: string;
    /**
     * How long a lease lasts without a renewal. If this process dies, its keys are free after that. If
     * the cluster cannot be reached for that time, less the margin, this process stops. 10,000 is a
     * good value; below 7000 expect an occasional fence when the leader changes.
     */
    ttlMs: number;
    /** How long before the end of a lease this process stops; a fifth of the ttl by default. */
    marginMs?: number;
    /** What others can read about this process, such as its address. */
    attributes?: Record<string, string>;
    /** Is called when a renewal has failed, and at least every 2 s while no node serves it. Renewals continue until the leases end. */
    onRenewalError?: (error: LeaseError, leases: Lease[]) => void;
}
/** Options of every call that acquires a key. */
export interface HoldOptions {
    /**
     * Keeps the key taken for at least this long after the grant, even if this process releases it or crashes:
     * at most the cluster's maximum TTL. An earlier release or shutdown only stops the renewals, and the lease expires.
     */
    atLeastMs?: number;
}
/** Options of a wait for a key. */
export interface WaitForOptions extends HoldOptions {
    /** Ends the wait, or the work. */
    signal?: AbortSignal;
    /** How long to wait; without an end by default. */
    waitMs?: number;
    /** Is called when it becomes known who has the key, and when that or the place in line changes. */
    onWaiting?: (held: HeldError) => void;
}
/** Options of {@link Holder.run}. */
export interface RunOptions extends WaitForOptions {
    /**
     * Run the work again after a fence, once it has returned: at the same epoch if a renewal resumes the
     * lease, and otherwise after another wait for the key. The result or error of the fenced work is discarded.
     */
    reacquire?: boolean;
}
/** What {@link Holder.run} runs while it holds a lease. */
export type Work<T> = (signal: AbortSignal, lease: Lease) => T | Promise<T>;
/**
 * A holder owns keys: it renews its leases, and knows by its own clock when this process has to
 * stop. One is enough for a process. While it has leases, it keeps the process running.
 */
export declare class Holder {
    #private;
    constructor(client: Client, options: HolderOptions);
    /** Acquires a key, or throws a HeldError at once if it is held, also if this holder has it. It retries overload rejections until its timeout. */
    acquire(key: string, options?: CallOptions & HoldOptions): Promise<Lease>;
    /** Waits in line for a key, first come, first served, and acquires it. */
    waitFor(key: string, options?: WaitForOptions): Promise<Lease>;
    /**
     * Waits for a key, runs `work` as its owner, and releases the key when that has ended: leader
     * election in one call. The signal that `work` gets is aborted when the lease is not held any more,
     * and with `options.signal`. Then it has to stop soon: the margin is all the time there is.
     *
     * Returns what `work` returns, if the lease was held to the end. Otherwise it throws the
     * FencedError, with what `work` has thrown as its cause. To continue, set `reacquire`. After a rollback
     * it waits until a restore has replaced the cluster.
     */
    run<T>(key: string, work: Work<T>, options?: RunOptions): Promise<T>;
    /**
     * Ends the works of `run` and waits for them, releases all leases, and closes the holder. Returns
     * those that the cluster may still have, since it could not be reached in time: they run out.
     * A second call returns the result of the first.
     */
    shutdown(options?: CallOptions): Promise<Lease[]>;
    /** Closes the holder and releases nothing: others wait until the leases are over. */
    close(): void;
}
