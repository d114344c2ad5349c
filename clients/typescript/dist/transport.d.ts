import type { Clock } from './clock.js';
import { Fields } from './convert.js';
import { Endpoints } from './endpoints.js';
import { LeaseError, WrongClusterError, type RolledBackError } from './errors.js';
import { type Identity } from './identity.js';
import { Pacer } from './pacer.js';
import { HedgePolicy } from './retry.js';
import { Warnings } from './warnings.js';
/** The `fetch` of the platform, or one that does the same. */
export type Fetch = (url: string, init: RequestInit) => Promise<Response>;
/** A request of the HTTP interface, and what to make of its answer. */
export interface Request<T> {
    /** For messages: `acquire "orders/7"`. */
    operation: string;
    /** With a body it is a POST. */
    path: string;
    body?: Record<string, unknown>;
    /** It changes something, so that without an answer its outcome is unknown. */
    mutates: boolean;
    /** The body that is hedged in place of that of a bulk request. */
    probe?: Record<string, unknown> | undefined;
    /** Removes the connection from the pool afterwards. */
    closeConnection?: boolean;
    /** Is called at least every 2 s until a node has served the call. */
    onDelay?: (error: LeaseError) => void;
    /** The error of the latest try whose outcome is unknown. Those who send the request set it. */
    unknown?: LeaseError | undefined;
    /** Has to be safe to call again. */
    read: (answer: Fields, sentAt: number) => T;
}
interface TransportOptions {
    identity: Identity;
    onClusterError: (error: WrongClusterError | RolledBackError, node: string) => void;
    onWarning: ((message: string) => void) | undefined;
    clock: Clock;
    fetch: Fetch;
    token: () => string | Promise<string>;
}
/** A successful response whose body has not been read yet. */
interface Accepted {
    response: Response;
    sentAt: number;
    /** Throws if the response must be discarded. Call it after each read: the cluster may have been replaced meanwhile. */
    verify: () => void;
}
/** Transport sends single attempts, and holds the state that calls, waits and watches share. */
export declare class Transport {
    #private;
    readonly clock: Clock;
    readonly identity: Identity;
    readonly endpoints: Endpoints;
    readonly warnings: Warnings;
    readonly hedges: HedgePolicy;
    readonly pacer: Pacer;
    constructor(endpoints: readonly string[], options: TransportOptions);
    /** Records that `node` has served an attempt. */
    served(node: string): void;
    /** Records that `node` has not served an attempt, so that the next goes elsewhere. */
    failed(node: string, error: LeaseError): void;
    /** Makes one attempt at a node. It settles as soon as `signal` is aborted. */
    send<T>(node: string, request: Request<T>, signal: AbortSignal): Promise<T>;
    /** Opens a stream of events. The caller reads it, and ends it with `signal`. */
    open(node: string, path: string, headers: Record<string, string>, signal: AbortSignal): Promise<{
        body: ReadableStream<Uint8Array>;
        verify: Accepted['verify'];
    }>;
}
/** Returns the error for a try that no node has answered. */
export declare function unanswered({ operation, mutates }: Pick<Request<never>, 'operation' | 'mutates'>, node: string, error: unknown): LeaseError;
export {};
