// Client.acquire validates its options and builds a request. An Acquire then sends that request.
//
// The cluster identifies an acquire by its request ID: repeating it returns the same grant, or a
// LostError if that grant has ended. If an attempt may have been granted without a response,
// `request.unknownError` is set.
//
// An acquire that waits is sent as a series of "polls" (wait.ts), each of which the leader keeps in
// the key's queue for a short time.

import { call, pacedCall } from './call.js';
import { HeldError } from './errors.js';
import { randomHex } from './hex.js';
import type { LocalQueue } from './queue.js';
import type { Request, Transport } from './transport.js';
import type { CallOptions, Result } from './types.js';
import { Wait, pollFields } from './wait.js';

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
  /**
   * @internal Called before the acquire fails, if it may have been granted. `repeat()` sends the
   * request again under the same ID, to find out.
   */
  onAbandoned?: (repeat: (options: CallOptions) => Promise<Result>) => void;
}

/** With 0 ms, the request would be a plain acquire. */
const shortestPollMs = 1;

/** An acquire's view of its client. */
interface AcquireHost {
  readonly transport: Transport;
  /** Passes a request to `send`, within the client's timeout and its limit on open calls. */
  call(
    request: Request<Result>,
    options: CallOptions,
    replaceId?: () => boolean,
    send?: typeof call,
  ): Promise<Result>;
}

/** Acquire is one call of Client.acquire. Call one of its two `run` methods. */
export class Acquire {
  readonly #host: AcquireHost;
  readonly #request: Request<Result>;
  readonly #options: AcquireOptions;
  readonly #ttlMs: number;
  readonly #waitMs: number;
  readonly #callerChoseId: boolean;
  readonly #began = performance.now();

  constructor(host: AcquireHost, request: Request<Result>, options: AcquireOptions) {
    this.#host = host;
    this.#request = request;
    this.#options = options;
    this.#ttlMs = options.ttlMs;
    this.#waitMs = options.waitMs ?? 0;
    this.#callerChoseId = options.requestId !== undefined;
  }

  /** Acquires the key, or fails with a HeldError if it is held. */
  runWithoutWaiting(): Promise<Result> {
    const send = this.#options.retryExhausted ? pacedCall : call;
    return this.#call(this.#options, send).catch((error) => this.#fail(error));
  }

  /** Waits for the key, and shares the polls' errors with the client's other waits in `queue`. */
  runWaiting(queue: LocalQueue, canceled: AbortSignal): Promise<Result> {
    const wait = new Wait(this.#host.transport, this.#request, {
      ttlMs: this.#ttlMs,
      began: this.#began,
      waitMs: this.#waitMs,
      onPoll: (error) => queue.observe(error),
      signal: canceled,
      replaceId: () => this.#replaceId(),
    });
    // If the polls end without a definite outcome, a plain acquire provides one.
    return wait
      .run()
      .then((granted) => granted ?? this.#call({ ...this.#options, signal: canceled }))
      .catch((error) => this.#fail(error));
  }

  #call(options: CallOptions, send = call): Promise<Result> {
    return this.#host.call(this.#request, options, () => this.#replaceId(), send);
  }

  /**
   * Called if a grant expired before its response arrived. Gives the request a new ID, so that it
   * can be granted again. Returns false instead if the caller has chosen the ID.
   */
  #replaceId(): boolean {
    if (this.#callerChoseId) {
      return false;
    }
    this.#request.body!['request_id'] = newRequestId();
    return true;
  }

  /** Throws `error`. If the key may be granted, lets the Holder find out and release it. */
  #fail(error: unknown): never {
    const mayBeGranted = this.#request.unknownError && !(error instanceof HeldError);
    if (mayBeGranted) {
      const body = this.#bodyToRepeat();
      this.#options.onAbandoned?.((limits) => this.#host.call({ ...this.#request, body }, limits));
    }
    throw error;
  }

  #bodyToRepeat(): Request<Result>['body'] {
    if (this.#waitMs === 0) {
      return this.#request.body;
    }
    // The repeat must also take the caller out of the key's queue, where a canceled poll can remain
    // if a proxy keeps its connection open. Only a newer poll displaces it, so send one of 1 ms.
    return { ...this.#request.body, ...pollFields(shortestPollMs, this.#began) };
  }
}

export function newRequestId(): string {
  return randomHex(16);
}
