import { batches, isBulk } from './batch.js';
import type { Clock } from './clock.js';
import type { Session } from './session.js';
import type { Timing } from './timing.js';

/** Timers stop while a machine sleeps, so the clock is read at least this often. */
const maxSleepMs = 1000;
/** Limits a holder's share of a node's memory for calls. */
const maxOpenBulk = 32;

/** Schedule fences a holder's leases at their deadlines and renews them in rounds: see docs/reference/retries.md. */
export class Schedule {
  readonly #sessions = new Set<Session>();
  /** Leases that are due and wait for an open bulk request to end. */
  readonly #queue = new Set<Session>();
  #openBulk = 0;
  /** The time of the next round. It does not depend on responses, so an outage does not synchronize holders. */
  #round = 0;
  #timer: ReturnType<typeof setTimeout> | undefined;
  #wakesAt = Infinity;

  constructor(readonly clock: Clock, readonly timing: Timing, readonly renew: (batch: Session[]) => Promise<unknown>) {}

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
    this.#queue.delete(session);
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
    for (const session of this.#takeDue(this.clock())) {
      session.queueRenewal();
      this.#queue.add(session);
    }
    this.#send();
    this.#wakesAt = Infinity;
    this.#sessions.forEach((session) => this.wake(session));
  }

  #send(): void {
    for (const batch of batches(this.#queue)) {
      const slots = isBulk(batch.length) ? 1 : 0;
      if (this.#openBulk + slots > maxOpenBulk) {
        return;
      }
      this.#openBulk += slots;
      batch.forEach((session) => this.#queue.delete(session));
      void this.renew(batch).finally(() => {
        this.#openBulk -= slots;
        this.#send();
      });
    }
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
