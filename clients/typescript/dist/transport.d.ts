import type { Clock } from './clock.js';
import { Fields } from './convert.js';
import { LeaseError, WrongClusterError, type RolledBackError } from './errors.js';
import { type Identity } from './identity.js';
import { Limit } from './limit.js';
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
    /** Gives each try more than its third of the time left. */
    tryTimeoutMs?: number;
    /** The error of the latest try whose outcome is unknown. Those who send the request set it. */
    unknown?: LeaseError | undefined;
    /** Has to be safe to call again. */
    read: (answer: Fields, sentAt: number) => T;
}
interface TransportOptions {
    identity: Identity;
    onClusterError: (error: WrongClusterError | RolledBackError, node: string) => void;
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
/** Transport sends requests to the nodes. It stays with a node as long as that serves. */
export declare class Transport {
    #private;
    readonly clock: Clock;
    readonly identity: Identity;
    constructor(endpoints: readonly string[], options: TransportOptions);
    /** The node for the next try. Any will do: it passes on to the leader what is for that. */
    get node(): string;
    /** Goes on to the next node, unless another call has done so since it tried `node`. */
    leave(node: string): void;
    /**
     * Sends a request until a node has answered it, or `limit` is over. `renew` is called when a
     * lease is lost that an earlier try may have been granted: if it returns true, the request has
     * become a new attempt, and is sent again.
     */
    call<T>(request: Request<T>, limit: Limit, renew?: () => boolean): Promise<T>;
    /** Makes one try at a node. */
    send<T>(node: string, request: Request<T>, signal: AbortSignal): Promise<T>;
    /** Opens a stream of events. The caller reads it, and ends it with `signal`. */
    open(node: string, path: string, headers: Record<string, string>, signal: AbortSignal): Promise<{
        body: ReadableStream<Uint8Array>;
        verify: Accepted['verify'];
    }>;
}
/** Returns `refusal`, or an unknown outcome if an earlier try of `request` may have been done all the same. */
export declare function keepUnknown(request: Request<unknown>, refusal: LeaseError): LeaseError;
export {};
