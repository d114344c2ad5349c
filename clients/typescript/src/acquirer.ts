import type { AbandonedAcquires } from './abandoned.js';
import { checkTimeout } from './check.js';
import type { Client } from './client.js';
import { LostError, type HeldError, type RolledBackError } from './errors.js';
import { Grant, type GrantHost } from './grant.js';
import { Limit, settled } from './limit.js';
import type { Nesting } from './nesting.js';
import { recovery, type CallOptions, type Result } from './types.js';
import { canceled } from './work.js';

/** Options of every call that acquires a key. */
export interface HoldOptions {
  /**
   * Keeps the key taken for at least this long after the grant, even if this process releases it or
   * crashes: at most the cluster's maximum TTL. An earlier release or shutdown takes effect at that
   * time.
   */
  atLeastMs?: number;
}

/** Options of a wait for a key. */
export interface WaitForOptions extends HoldOptions {
  /** Cancels the wait or the work. */
  signal?: AbortSignal;
  /**
   * How long to wait. Default: Infinity. With `atLeastMs` it is 0, because a host that waited would
   * run the job again after the winner. With the default of Infinity, work that waits for its own
   * key would deadlock, so in Node.js it gets an InvalidError.
   */
  waitMs?: number;
  /** Called with the current owner and the queue position, and again when either changes. */
  onWaiting?: (held: HeldError) => void;
}

/** An acquirer's view of its holder. */
interface AcquirerHost {
  readonly grantHost: GrantHost;
  readonly attributes: Record<string, string> | undefined;
  readonly nesting: Nesting;
  readonly abandoned: AbandonedAcquires;
  /** Cancels all acquires. */
  readonly stopping: AbortSignal;
  /** Starts to renew a new lease. */
  acquired(grant: Grant): void;
}

/** Acquirer obtains a holder's leases. */
export class Acquirer {
  readonly #host: AcquirerHost;
  readonly #client: Client;
  readonly #openAcquires = new Set<Promise<unknown>>();

  constructor(host: AcquirerHost) {
    this.#host = host;
    this.#client = host.grantHost.client;
  }

  /** The open acquires. Each releases a grant that arrives during a shutdown. */
  get pendingAcquires(): Iterable<Promise<unknown>> {
    return this.#openAcquires;
  }

  /**
   * Waits for a key. After an error in `retriedErrors`, it waits again for the rest of the time.
   */
  async waitFor(
    key: string,
    options: WaitForOptions,
    retriedErrors: (typeof LostError | typeof RolledBackError)[],
  ): Promise<Grant> {
    const defaultWaitMs = options.atLeastMs ? 0 : Infinity;
    let waitMs = checkTimeout('waitMs', options.waitMs ?? defaultWaitMs);
    if (waitMs === Infinity && options.waitMs === undefined) {
      this.#host.nesting.check(key); // throws if the calling work would wait for its own key
    }
    const limit = new Limit(waitMs, options.signal, this.#host.stopping);
    try {
      for (let retried = false; ; retried = true) {
        try {
          return await this.acquire(key, { ...options, waitMs, [recovery]: retried });
        } catch (error) {
          const retryable = retriedErrors.some((type) => error instanceof type);
          if (!retryable || limit.leftMs === 0) {
            throw error;
          }
        }
        waitMs = limit.leftMs;
      }
    } finally {
      limit.end();
    }
  }

  /** Acquires a key, and registers the acquire so that a shutdown waits for it. */
  acquire(key: string, options: CallOptions & WaitForOptions): Promise<Grant> {
    const acquire = this.#requestGrant(key, options).finally(() =>
      this.#openAcquires.delete(acquire),
    );
    this.#openAcquires.add(acquire);
    return acquire;
  }

  /**
   * Acquires a key and starts to renew it. If the grant arrives after its own deadline, or after
   * the call was canceled, releases it and throws.
   */
  async #requestGrant(key: string, options: CallOptions & WaitForOptions): Promise<Grant> {
    this.#host.stopping.throwIfAborted();
    const limit = new Limit(Infinity, options.signal, this.#host.stopping);
    try {
      let { timeoutMs } = options;
      const cleanup = this.#host.abandoned.cleanupOf(key);
      if (cleanup && !options.waitMs) {
        // An earlier acquire was abandoned, and its grant may still block the key. Spend up to half
        // of the timeout waiting for its release.
        const half = checkTimeout('timeoutMs', timeoutMs ?? this.#client.timeoutMs) / 2;
        const cleanupLimit = new Limit(half, limit.signal);
        await settled(cleanup, cleanupLimit.signal);
        // The acquire gets the other half, plus whatever that wait has not used.
        timeoutMs = Math.ceil(half + cleanupLimit.leftMs);
        cleanupLimit.end();
      }

      const granted = await this.#send(key, options, { timeoutMs, signal: limit.signal });
      const grant = new Grant(this.#host.grantHost, granted);
      if (grant.held && !limit.signal.aborted) {
        grant.keepFor(options.atLeastMs ?? 0);
        this.#host.acquired(grant);
        return grant;
      }

      await grant.dispose();
      if (limit.signal.aborted) {
        throw canceled(key, limit.signal);
      }
      throw new LostError(
        `${JSON.stringify(key)} was granted too late to be used, and was released`,
        granted,
      );
    } finally {
      limit.end();
    }
  }

  #send(key: string, options: WaitForOptions, limits: CallOptions): Promise<Result> {
    const request = {
      key,
      owner: this.#host.grantHost.owner,
      ttlMs: this.#host.grantHost.timing.ttlMs,
      atLeastMs: options.atLeastMs,
      attributes: this.#host.attributes,
    };
    return this.#client.acquire({
      ...options,
      ...limits,
      ...request,
      retryExhausted: true,
      onAbandoned: (repeat) => this.#host.abandoned.add(request, repeat),
    });
  }
}
