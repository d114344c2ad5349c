import type { FencedError, LeaseError } from './errors.js';
/** Warnings reports failures that would otherwise be retried silently. It has no timer. */
export declare class Warnings {
    #private;
    constructor(warn?: (message: string) => void);
    served(): void;
    failed(node: string, error: LeaseError): void;
    /** Reports another cluster or a rollback. Both need an operator, even if other endpoints serve. */
    rejected(node: string, error: LeaseError): void;
    fenced(fence: FencedError): void;
    renewalRejected(key: string, error: LeaseError): void;
}
