import { HeldError } from './errors.js';
import { type Request, type Transport } from './transport.js';
import type { Answer } from './types.js';
interface WaitOptions {
    /** How long the caller can use a grant. The request may ask for more. */
    ttlMs: number;
    waitMs: number;
    onWaiting: (held: HeldError) => void;
    signal?: AbortSignal | undefined;
    /** As in `call`. */
    renew: () => boolean;
}
/**
 * Wait is an acquire that waits in line. It sends polls with one request id, each before the one
 * before it is over: the cluster passes over who has none there. The lease counts from the sending
 * of the poll that is granted.
 */
export declare class Wait {
    #private;
    constructor(transport: Transport, request: Request<Answer>, options: WaitOptions);
    /**
     * Waits for the key. Returns undefined if the wait is over and nobody has said who has the key:
     * then another request, which does not wait, has to find out. If a poll may have been granted,
     * and its answer lost, `unknown` of the request has its error.
     */
    run(): Promise<Answer | undefined>;
}
export {};
