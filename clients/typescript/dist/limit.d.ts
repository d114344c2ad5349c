/**
 * Limit is the time that something may take: it ends with any of other signals, or after a time.
 * Call `end` when it is not needed any more.
 */
export declare class Limit {
    #private;
    readonly signal: AbortSignal;
    constructor(ms: number, ...parents: (AbortSignal | undefined)[]);
    /** How much is left. */
    get leftMs(): number;
    end(): void;
}
/** Calls `aborted` when `signal` is aborted, unless the returned function was called before. */
export declare function onAbort(signal: AbortSignal | undefined, aborted: () => void): () => void;
/**
 * Settles as `promise` does, and rejects as soon as `signal` is aborted. A fetch should do so by
 * itself, but that of Node misses the abort at times, once it has a response.
 */
export declare function unlessAborted<T>(promise: Promise<T>, signal: AbortSignal): Promise<T>;
/** Resolves to true after `ms`, and to false as soon as `signal` is aborted. */
export declare function sleep(ms: number, signal?: AbortSignal): Promise<boolean>;
/** Resolves to true when `promise` is settled, and to false as soon as `signal` is aborted. */
export declare function settled(promise: Promise<unknown>, signal?: AbortSignal): Promise<boolean>;
