import { AcquireRequest } from './acquirerequest.js';
import { Call } from './call.js';
import type { Caller } from './caller.js';
import { HeldError, LostError, rejectionWithDelay } from './errors.js';
import { sleep, type Limit } from './limit.js';
import type { LocalQueues, Turn } from './queue.js';
import { requestedDelay } from './retry.js';
import { recovery, type CallOptions, type Result } from './types.js';
import { Wait } from './wait.js';

/** Options of {@link Client.acquire}. */
export interface AcquireOptions extends CallOptions {
  key: string;
  owner: string;
  /** How long the lease lasts without a renewal: 100 to 86,400,000. */
  ttlMs: number;
  /** Lengthens the grant to this time, if that is more than `ttlMs`: at most 86,400,000. */
  atLeastMs?: number;
  /**
   * Retry `EXHAUSTED` errors that have a retry delay, until the timeout. A wait always retries
   * them.
   */
  retryExhausted?: boolean;
  /**
   * The idempotency key, 1 to 64 bytes. Keep it secret: anyone who knows it can claim the lease.
   * Default: a random ID that the call's retries share.
   */
  requestId?: string;
  /** Metadata about the owner: at most 32 pairs and 4096 bytes. */
  attributes?: Record<string, string>;
  /** How long to wait for a held key, in addition to `timeoutMs`. May be Infinity. Default: 0. */
  waitMs?: number;
  /** Called with the current owner and the queue position, and again when either changes. */
  onWaiting?: (held: HeldError) => void;
  /** @internal Called before the acquire fails, if it may have been granted. */
  onAbandoned?: (repeat: RepeatAcquire) => void;
}

/** Sends an acquire again under the same request ID, which reveals whether it was granted. */
export type RepeatAcquire = (options: CallOptions) => Promise<Result>;

/** The shortest wait with which an acquire still joins the key's queue in the cluster. */
const shortestPollMs = 1;

/**
 * Acquire is one call of Client.acquire. Call one of its two `run` methods.
 *
 * To wait for a held key, it sends a series of "polls": acquires that the cluster keeps open in the
 * key's queue for a time. All polls and retries have the same request ID, so the cluster grants the
 * key at most once.
 */
export class Acquire {
  readonly #caller: Caller;
  readonly #request: AcquireRequest;
  readonly #options: AcquireOptions;
  readonly #ttlMs: number;
  readonly #waitMs: number;

  constructor(caller: Caller, options: AcquireOptions) {
    this.#caller = caller;
    this.#request = new AcquireRequest(options);
    this.#options = options;
    this.#ttlMs = options.ttlMs;
    this.#waitMs = options.waitMs ?? 0;
  }

  /** Acquires the key, or fails with a HeldError if it is held. */
  runWithoutWaiting(): Promise<Result> {
    const { retryExhausted } = this.#options;
    const send = (limit: Limit) => (retryExhausted ? this.#sendPaced(limit) : this.#send(limit));
    return this.#caller
      .withinLimits(this.#request, this.#options, send)
      .catch((error) => this.#fail(error));
  }

  /** Waits for the key: first behind this client's other waits for it, and then in the cluster. */
  runWaiting(queues: LocalQueues): Promise<Result> {
    const { owner, signal, onWaiting } = this.#options;
    const operation = `${this.#request.operation} for ${JSON.stringify(owner)}`;
    const options = { waitMs: this.#waitMs, signal, onWaiting };
    return queues.wait(operation, options, (turn) => this.#waitInCluster(turn));
  }

  #waitInCluster(turn: Turn): Promise<Result> {
    const wait = new Wait(this.#caller.transport, this.#request, {
      ttlMs: this.#ttlMs,
      waitMs: this.#waitMs,
      recovery: this.#options[recovery] ?? false,
      onPoll: turn.share, // tells the client's other waits for this key who holds it
      signal: turn.canceled,
    });
    return wait
      .run()
      .then((outcome) => (outcome === 'inconclusive' ? this.#conclude(turn.canceled) : outcome))
      .catch((error) => this.#fail(error));
  }

  /**
   * Handles a wait whose time ran out without a definite response. One more acquire, with the same
   * request ID and no waiting, returns either a grant or a HeldError.
   */
  #conclude(signal: AbortSignal): Promise<Result> {
    const options = { ...this.#options, signal, [recovery]: false };
    return this.#caller.withinLimits(this.#request, options, (limit) => this.#send(limit));
  }

  /**
   * Sends the request. Suppose that an attempt is granted, its response is lost, and the lease
   * expires. Retries with that request ID then get a LostError, so this starts over with a new ID.
   */
  async #send(limit: Limit): Promise<Result> {
    for (;;) {
      try {
        return await new Call(this.#caller.transport, this.#request, limit).run();
      } catch (error) {
        const grantEndedUnused = this.#request.mayBeGranted && error instanceof LostError;
        if (!grantEndedUnused || !this.#request.canReplaceId) {
          throw error;
        }
        this.#request.replaceId();
        this.#request.cause = error;
      }
    }
  }

  /** Like `#send`, and also retries when an overloaded cluster asks for a delay. */
  async #sendPaced(limit: Limit): Promise<Result> {
    for (;;) {
      try {
        return await this.#send(limit);
      } catch (error) {
        const rejection = rejectionWithDelay(error);
        if (!rejection) {
          throw error;
        }
        const slept = await sleep(requestedDelay(rejection), limit.signal);
        if (!slept) {
          throw error;
        }
        this.#request.cause = rejection;
      }
    }
  }

  /**
   * Throws `error`. The cluster may have granted the key although no response said so. In that
   * case, this first gives the Holder a way to repeat the acquire, to find and release the grant.
   */
  #fail(error: unknown): never {
    if (this.#request.mayBeGranted && !(error instanceof HeldError)) {
      // After a wait, repeat it as a very short poll. The canceled poll can still be in the key's
      // queue, if a proxy keeps its connection open, and only a newer poll removes it from there.
      const body = this.#waitMs === 0 ? this.#request.body : this.#request.pollBody(shortestPollMs);
      const repeat: RepeatAcquire = (options) =>
        this.#caller.call({ ...this.#request, body }, { ...options, [recovery]: true });
      this.#options.onAbandoned?.(repeat);
    }
    throw error;
  }
}
