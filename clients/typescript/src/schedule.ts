import type { Clock } from './clock.js';
import type { Session } from './session.js';
import type { Timing } from './timing.js';

/** Timers stop while a machine sleeps, so the clock is read at least this often. */
const maxSleepMs = 1000;

/** Schedule fences a holder's leases at their deadlines and renews them in rounds: see docs/retries.md. */
export class Schedule {
  readonly #sessions = new Set<Session>();
  /** The time of the next round. It does not depend on responses, so an outage does not synchronise holders. */
  #round = 0;
  #timer: ReturnType<typeof setTimeout> | undefined;
  #wakesAt = Infinity;

  constructor(readonly clock: Clock, readonly timing: Timing, readonly renew: (due: Session[]) => void) {}

  get sessions(): ReadonlySet<Session> { return this.#sessions; }

  /** Adds a lease whose acquire was sent at `sentAt`. The first lease starts the rounds. */
  add(session: Session, sentAt: number): void {
    if (this.#sessions.size === 0) {
      this.#planRound(sentAt);
    }
    this.#sessions.add(session);
    this.wake(session);
  }

  remove(session: Session): void {
    this.#sessions.delete(session);
    if (this.#sessions.size === 0) { // let the process exit
      clearTimeout(this.#timer);
      this.#wakesAt = Infinity;
    }
  }

  /** Sets the timer early enough for `session`. */
  wake(session: Session): void {
    const at = Math.min(session.wakeAt, this.#round);
    if (this.#sessions.has(session) && at < this.#wakesAt) {
      clearTimeout(this.#timer);
      this.#wakesAt = at;
      this.#timer = setTimeout(() => this.#tick(), Math.ceil(Math.min(maxSleepMs, Math.max(0, at - this.clock()))));
    }
  }

  #planRound(from: number): void { this.#round = from + this.timing.interval * (0.9 + Math.random() / 5); }

  #tick(): void {
    this.#sessions.forEach((session) => session.fence());
    this.renew(this.#takeDue(this.clock()));
    this.#wakesAt = Infinity;
    this.#sessions.forEach((session) => this.wake(session));
  }

  #takeDue(now: number): Session[] {
    const all = [...this.#sessions];
    if (now >= this.#round) {
      this.#planRound(now);
      return all.filter((session) => session.joinsRound);
    }
    // An extra renewal shares its request with those that are due soon after it.
    const soon = Math.min(now + this.timing.interval / 8, this.#round);
    return all.some(({ renewBy }) => renewBy <= now) ? all.filter(({ renewBy }) => renewBy < soon) : [];
  }
}
