/** An attempt with less time than this would only make the outcome unknown. */
export declare const minAttemptMs = 50;
/** The minimum hedge delay of polls. */
export declare const pollHedgeMs = 1000;
/** Returns the jittered pause before retry `n`, from 0. It grows slowly, so that it adds little to an outage. */
export declare function backoff(n: number): number;
/** Returns the pause that the server has requested, or 0. Jitter adds up to half. */
export declare function requestedPause(error: {
    retryAfterMs: number;
}): number;
/** HedgePolicy decides when a client sends a further attempt while one is open. */
export declare class HedgePolicy {
    #private;
    /** Records the latency of an attempt that was served. */
    observe(ms: number): void;
    /** Returns after how long an attempt is overdue. It leaves most of `leftMs` for further attempts. */
    delay(leftMs?: number): number;
    /** Takes a token for a hedge, and reports whether there was one. */
    spend(): boolean;
}
