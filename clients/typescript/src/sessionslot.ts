import { isUnserved, type LeaseError } from './errors.js';
import { Session, type SessionHost } from './session.js';

interface SlotHost extends SessionHost {
  readonly owner: string;
  /** An attempt to open a session has succeeded or failed. */
  openEnded(): void;
}

/** SessionSlot has a holder's current session. It opens at most one per renewal interval. */
export class SessionSlot {
  #state: 'none' | 'opening' | Session = 'none';
  #lastAttemptAt = -Infinity;

  constructor(readonly host: SlotHost) {}

  get session(): Session | undefined {
    return this.#state instanceof Session ? this.#state : undefined;
  }

  /** The earliest time to call `open`; Infinity if a session is open or being opened. */
  get mayOpenAt(): number {
    return this.#state === 'none' ? this.#lastAttemptAt + this.host.timing.interval : Infinity;
  }

  /** Tries to open a session. It does not throw: without one, each lease is renewed on its own. */
  async open(now: number, signal: AbortSignal): Promise<void> {
    const { client, timing, owner } = this.host;
    this.#state = 'opening';
    this.#lastAttemptAt = now;
    try {
      const opened = await client.openSession({
        owner,
        ttlMs: timing.ttlMs,
        timeoutMs: Math.ceil(timing.window),
        signal,
      });
      this.#state = new Session(this.host, opened);
    } catch (error) {
      if (!isUnserved(error)) {
        client.warnings.noSession(error as LeaseError);
      }
      this.#state = 'none';
    }
    this.host.openEnded();
  }

  clear(): void {
    this.#state = 'none';
  }
}
