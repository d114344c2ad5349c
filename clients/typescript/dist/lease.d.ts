import type { Client } from './client.js';
import { FencedError, LeaseError, type FenceCause, type FenceReason } from './errors.js';
import type { Timing } from './timing.js';
import type { Answer, CallOptions, LeaseName } from './types.js';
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
    /** State of the key that was written at this epoch or a lower one counts as erased. */
    readonly forgottenAtEpoch: bigint;
    /**
     * Throws a {@link FencedError} if this process is not the owner any more. Call it before each act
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
     * call it again, or let the lease run out.
     */
    release(options?: CallOptions): Promise<void>;
}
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
    /** Whether the cluster may still have the lease. */
    get ended(): boolean;
    /** When the holder has to look at the lease again. */
    get wakeAt(): number;
    /** Whether a renewal can be sent now. */
    isDue(now: number): boolean;
    /** Reads the clock, fences the lease after a rollback or its deadline, and returns why it is not held. */
    fence(): FencedError | undefined;
    /** Ends the lease here, for good. */
    stop(reason: FenceReason, why: FenceCause): void;
    /** Resolves when all requests of earlier calls have been answered. */
    idle(): Promise<void>;
    /** Handles the outcome of a release. */
    released(outcome: Answer | LeaseError): void;
    /** Returns the number of a new renewal, and schedules the next in case this one is slow. */
    startRenewal(): number;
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
