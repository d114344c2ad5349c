import { LostError, UnavailableError } from './errors.js';
import { settled } from './limit.js';

/** CallQueue runs the application's calls on one lease one at a time, in order. */
export class CallQueue {
  #callsEnded: Promise<void> = Promise.resolve();
  #openCalls = 0;

  /** If a call finds that the lease is lost, `onLost` runs before the next call does. */
  constructor(
    readonly key: string,
    readonly onLost: (error: LostError) => void,
  ) {}

  get empty(): boolean {
    return this.#openCalls === 0;
  }

  /** Resolves when all calls so far have ended. */
  idle(): Promise<void> {
    return this.#callsEnded;
  }

  /** Sends a request after all earlier calls have completed. */
  async run(send: () => Promise<void>, signal: AbortSignal | undefined): Promise<void> {
    // The calls form a chain: each waits for the promise of the previous one, and leaves its own.
    const turn = this.#callsEnded;
    const { promise: ended, resolve: endTurn } = Promise.withResolvers<void>();
    this.#callsEnded = ended;
    this.#openCalls++;
    try {
      const hasTurn = await settled(turn, signal);
      if (!hasTurn) {
        throw new UnavailableError(
          `${JSON.stringify(this.key)}: request not sent: an earlier request is still pending`,
          signal?.reason,
        );
      }
      await send();
    } catch (error) {
      if (error instanceof LostError) {
        this.onLost(error);
      }
      throw error;
    } finally {
      this.#openCalls--;
      // Even if this call gave up early, the next must wait for the earlier ones.
      void turn.then(endTurn);
    }
  }
}
