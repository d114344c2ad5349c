import { isUnserved, type LeaseError } from './errors.js';
import { Session, type SessionHost } from './session.js';
import { recovery } from './types.js';

/** What a SessionSlot needs from the holder's renewer. */
interface SlotHost extends SessionHost {
  readonly owner: string;
  /** Called when an attempt to open a session has succeeded or failed. */
  openEnded(): void;
}

/**
 * SessionSlot keeps a holder's current session, if it has one. `mayOpenAt` limits the attempts to
 * open a session to one per renewal interval.
 */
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
    const isRepeated = this.#lastAttemptAt > -Infinity;
    this.#state = 'opening';
    this.#lastAttemptAt = now;
    try {
      const opened = await client.openSession({
        owner,
        ttlMs: timing.ttlMs,
        timeoutMs: Math.ceil(timing.window),
        signal,
        [recovery]: isRepeated,
      });
      this.#state = new Session(this.host, opened);
    } catch (error) {
      // Warn only if the cluster has rejected the request. An outage has a warning of its own.
      if (!isUnserved(error)) {
        client.warnings.noSession(error as LeaseError);
      }
      this.#state = 'none';
    }
    this.host.openEnded();
  }

  /** Forgets the session, so that another can be opened. */
  clear(): void {
    this.#state = 'none';
  }
}
