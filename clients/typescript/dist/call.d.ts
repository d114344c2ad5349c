import { LeaseError } from './errors.js';
import { Limit } from './limit.js';
import { type Request, type Transport } from './transport.js';
/**
 * Sends a request until a node serves it or `limit` ends. It retries attempts that fail, and hedges
 * those that are slow. `renew` is called when a lease is lost that an earlier attempt may have been
 * granted: if it returns true, the request has a new ID and is sent again.
 */
export declare function call<T>(transport: Transport, request: Request<T>, limit: Limit, renew?: () => boolean): Promise<T>;
/** Like `call`, for an acquire. It also retries rejections that have a retry delay. */
export declare function pacedCall<T>(transport: Transport, request: Request<T>, limit: Limit, renew?: () => boolean): Promise<T>;
/** Returns `rejection`, or an unknown outcome if an earlier try of `request` may have been done all the same. */
export declare function keepUnknown(request: Request<unknown>, rejection: LeaseError): LeaseError;
