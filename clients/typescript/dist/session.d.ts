import type { Client } from './client.js';
import { FencedError, LeaseError, type FenceCause, type FenceReason } from './errors.js';
import type { Lease } from './lease.js';
import type { Timing } from './timing.js';
import type { Answer, CallOptions, LeaseName } from './types.js';
/** What a session needs of its holder. */
export interface SessionHost {
    readonly client: Client;
    readonly timing: Timing;
    /** `wakeAt` of the session has changed. */
    wake(session: Session): void;
    /** The lease has ended for good. */
    ended(session: Session): void;
}
/** Session is the mechanics of a {@link Lease}. */
export declare class Session implements Lease {
    #private;
    readonly key: string;
    readonly owner: string;
    readonly epoch: bigint;
    constructor(host: SessionHost, granted: Answer);
    get forgottenAtEpoch(): bigint;
    get held(): boolean;
    get remainingMs(): number;
    check(): void;
    get signal(): AbortSignal;
    renew(options?: CallOptions): Promise<void>;
    forget(options?: CallOptions): Promise<void>;
    release(options?: CallOptions): Promise<void>;
    get name(): LeaseName;
    get renewal(): LeaseName & {
        ttlMs: number;
    };
    /** Whether the cluster no longer has the lease. */
    get ended(): boolean;
    /** When the holder has to look at the lease again. */
    get wakeAt(): number;
    /** The latest time for the next renewal. A round usually comes first. */
    get renewBy(): number;
    /** Bulk renewals of a fenced lease do not overlap, or all would reach the cluster at the end of an outage. */
    get joinsRound(): boolean;
    /** Whether the minimum duration of the grant may not have passed yet. */
    get kept(): boolean;
    keepFor(ms: number): void;
    /** Resolves to true once the lease is held, and to false if it ends, its renewal is rejected, or `signal` is aborted. */
    resumed(signal: AbortSignal): Promise<boolean>;
    /** Reads the clock, fences the lease after a rollback or its deadline, and returns why it is not held. */
    fence(): FencedError | undefined;
    /** Ends the lease here, for good. */
    stop(reason: FenceReason, why: FenceCause): void;
    /** Resolves when all requests of earlier calls have been answered. */
    idle(): Promise<void>;
    /** Handles the outcome of a release. */
    released(outcome: Answer | LeaseError): void;
    /** Records that a renewal waits to be sent. */
    queueRenewal(): void;
    /** Returns the number of a new renewal, and schedules the next in case this one is slow. */
    startRenewal(batchSize: number): number;
    /** Records why a renewal has not succeeded, unless a later one has. Reports whether it did. */
    noteFailure(number: number, error: LeaseError): boolean;
    /** Handles the outcome of a renewal, in any order. Returns its error. */
    renewed(number: number, outcome: Answer | LeaseError): LeaseError | undefined;
}
/**
 * Renews leases in one request, and returns the error of each, if any. `report` receives errors and
 * delays, unless the lease is lost or a later renewal has succeeded.
 */
export declare function renewAll(host: SessionHost, sessions: Session[], options: CallOptions, report?: (error: LeaseError, sessions: Session[]) => void): Promise<(LeaseError | undefined)[]>;
