import type { LeaseError } from './errors.js';
/** Pacer spaces the retries of acquires that an overloaded cluster has rejected, so that their rate does not grow with the number of keys. */
export declare class Pacer {
    #private;
    /** Resolves to true when it is time to retry, or to false when `signal` is aborted. */
    wait(rejection: LeaseError, signal: AbortSignal): Promise<boolean>;
    /** Records that a retry was granted, or found its key held. */
    admitted(): void;
}
