import type { LeaseName } from './types.js';
/** Reports whether a request with `size` renewals is a bulk request: see docs/reference/retries.md. */
export declare function isBulk(size: number): boolean;
/** Splits leases into batches that each fit into a request. */
export declare function batches<T extends LeaseName>(leases: Iterable<T>): Generator<T[]>;
