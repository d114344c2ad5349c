import type { Clock } from './clock.js';
import type { Session } from './session.js';
import type { Timing } from './timing.js';
/** Schedule fences a holder's leases at their deadlines and renews them in rounds: see docs/reference/retries.md. */
export declare class Schedule {
    #private;
    readonly clock: Clock;
    readonly timing: Timing;
    readonly renew: (batch: Session[]) => Promise<unknown>;
    constructor(clock: Clock, timing: Timing, renew: (batch: Session[]) => Promise<unknown>);
    get sessions(): ReadonlySet<Session>;
    /** Adds a lease whose acquire was sent at `sentAt`. The first lease starts the rounds. */
    add(session: Session, sentAt: number): void;
    remove(session: Session): void;
    /** Sets the timer early enough for `session`. */
    wake(session: Session): void;
}
