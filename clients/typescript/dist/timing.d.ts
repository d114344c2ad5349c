/** Timing has the durations of a holder's leases. Invariant: 0 < marginMs < ttlMs. */
export declare class Timing {
    readonly ttlMs: number;
    readonly marginMs: number;
    constructor(ttlMs: number, marginMs: number);
    /** When the holder of a lease that may end at `end` has to stop. */
    deadline(end: number): number;
    /** How long a renewal lets the holder work, and so the timeout of its request. */
    get window(): number;
    /** The time between rounds of renewals. */
    get interval(): number;
    /**
     * How much time there is to save a lease: until its deadline; after that until its end, since a
     * renewal can still resume it; and after its end a whole window, since there is no hurry.
     */
    left(end: number, now: number): number;
    /** The time from a renewal without a response to the next. Waiting would limit the tolerable latency to half of the window. */
    get overlap(): number;
    /** The interval with the most jitter. */
    get maxInterval(): number;
    /** The shortest pause after a failed bulk request. */
    get bulkPause(): number;
    /** The time between a renewal that failed and the next. */
    pause(left: number): number;
    /** How long to try to release a lease: as long as something is left of it, and at least once. */
    release(end: number, now: number): number;
}
