import { RolledBackError, WrongClusterError } from './errors.js';
export declare const clusterIdHeader = "leasenode-cluster-id";
/** What a client knew about its cluster when it sent a request. */
export interface Expectation {
    readonly id: string;
    readonly index: bigint;
}
/** Identity pins a client to one cluster, and detects when that cluster goes back in time. */
export declare class Identity {
    #private;
    /** With an empty ID, the first response decides. */
    constructor(id: string);
    get id(): string;
    get rolledBack(): AbortSignal;
    /** Read it before sending: responses to concurrent requests can arrive in any order. */
    get expectation(): Expectation;
    /** Follows a restore if `rejection` announces one. Reports whether its sender is in the pinned cluster now. */
    follow(rejection: WrongClusterError): boolean;
    /** Records the headers of a response. Returns an error if the response must be discarded. */
    observe(headers: Headers, sent: Expectation): WrongClusterError | RolledBackError | undefined;
}
