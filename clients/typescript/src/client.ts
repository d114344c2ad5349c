import { isBulk } from './batch.js';
import { call, keepUnknown, pacedCall } from './call.js';
import { checkAttributes, checkClusterId, checkEpoch, checkKey, checkMs, checkNames, checkOwner, checkTTL, checkText, checkTimeout, maxTTLMs } from './check.js';
import { systemClock, type Clock } from './clock.js';
import * as convert from './convert.js';
import { InvalidError, LeaseError, type HeldError, type RolledBackError, type WrongClusterError } from './errors.js';
import { Identity } from './identity.js';
import { Limit } from './limit.js';
import { Transport, type Fetch, type Request } from './transport.js';
import type { CallOptions, HistoryEntry, LeaseName, LeaseRecord, Page, Result, Waiter, WatchMessage, WatchOptions } from './types.js';
import { Wait } from './wait.js';
import type { Warnings } from './warnings.js';
import { watch } from './watch.js';

/** Options of a {@link Client}. */
export interface ClientOptions {
  /** The cluster to use, as shown by `leasenode status`. By default, the first one that responds. */
  clusterId?: string | undefined;
  /**
   * Called for each attempt that fails because a node belongs to another cluster or the cluster was
   * rolled back. Waits, renewals and watches may keep retrying until an operator intervenes.
   */
  onClusterError?: (error: WrongClusterError | RolledBackError, endpoint: string) => void;
  /**
   * Receives a warning when no node has served a request for about 5 s, a node belongs to another or a
   * rolled-back cluster, a renewal is rejected, or a lease is fenced or lost.
   * Warnings are repeated rarely. By default they go to stderr, or the browser's console.
   */
  onWarning?: (message: string) => void;
  /** The timeout of a call, including retries. Default: 10 s. */
  timeoutMs?: number;
  /** The bearer token. A function is called for every attempt. */
  token?: string | (() => string | Promise<string>);
  /** Replaces the global `fetch`, for client certificates, proxies or tests. */
  fetch?: Fetch;
  /** Replaces the system clock in tests. */
  clock?: Clock;
}

/** Options of {@link Client.acquire}. */
export interface AcquireOptions extends CallOptions {
  key: string;
  owner: string;
  /** How long the lease lasts without a renewal: 100 to 86,400,000. */
  ttlMs: number;
  /** Lengthens the grant to this time, if that is more than `ttlMs`: at most 86,400,000. */
  atLeastMs?: number;
  /** Retry `EXHAUSTED` errors that have a retry delay, until the timeout. A wait always retries them. */
  retryExhausted?: boolean;
  /**
   * The idempotency key, 1 to 64 bytes. Keep it secret: anyone who knows it can claim the lease. Default: a
   * random ID that the call's retries share.
   */
  requestId?: string;
  /** Metadata about the owner: at most 32 pairs and 4096 bytes. */
  attributes?: Record<string, string>;
  /** How long to wait for a held key, in addition to `timeoutMs`. May be Infinity. Default: 0. */
  waitMs?: number;
  /** Called with the current owner and the queue position, and again when either changes. */
  onWaiting?: (held: HeldError) => void;
}

/** Options of {@link Client.list}. */
export interface ListOptions extends CallOptions {
  /** Selects keys by prefix. Default: all keys. */
  prefix?: string;
  /** Selects only keys with an unexpired lease. */
  heldOnly?: boolean;
  /** 1 to 1000; 100 by default. */
  pageSize?: number;
  /** The `nextPageToken` of the previous page. */
  pageToken?: string;
}

/** Options of {@link Client.renewBatch}. */
export interface RenewBatchOptions extends CallOptions {
  /** Called at least every 2 s until a node has served the call, with the reason for the delay. */
  onDelay?: (error: LeaseError) => void;
}

const callOptions = ['signal', 'timeoutMs'] as const;
const leaseName = ['key', 'owner', 'epoch'] as const;

/**
 * A client of a leasenode cluster. Calls are retried and hedged across nodes until they time out. They then
 * throw "UNAVAILABLE" if the request was not applied, or "OUTCOME_UNKNOWN" if it may have been.
 *
 * A Client does not renew leases automatically or track their expiry. Use a Holder for that.
 */
export class Client {
  /** The clock of {@link Result.sentAt}. */
  readonly clock: Clock;
  readonly #transport: Transport;
  readonly #timeoutMs: number;

  /** Takes node URLs such as `http://10.0.0.1:7401`, in any order. Connects on first use. */
  constructor(endpoints: readonly string[], options: ClientOptions = {}) {
    checkNames(options, ['clusterId', 'onClusterError', 'onWarning', 'timeoutMs', 'token', 'fetch', 'clock']);
    const { token = '', clusterId, onClusterError = () => {} } = options;
    this.#timeoutMs = checkTimeout('timeoutMs', options.timeoutMs ?? 10_000);
    this.clock = options.clock ?? systemClock();
    this.#transport = new Transport(endpoints, {
      identity: new Identity(clusterId === undefined ? '' : checkClusterId(clusterId)),
      onClusterError,
      onWarning: options.onWarning,
      clock: this.clock,
      fetch: options.fetch ?? ((url, init) => fetch(url, init)),
      token: typeof token === 'string' ? () => token : token,
    });
  }

  /** The ID of the pinned cluster; empty until it is known. It changes only when the client follows a restore. */
  get clusterId(): string { return this.#transport.identity.id; }

  /**
   * Aborted with a {@link RolledBackError} when the client detects a rollback. Once the client has
   * followed a restore, this is a new signal.
   */
  get rolledBack(): AbortSignal { return this.#transport.identity.rolledBack; }

  /** @internal */
  get warnings(): Warnings { return this.#transport.warnings; }

  /** Acquires a key. If it is held, waits up to `waitMs` and then throws a {@link HeldError}. */
  async acquire(options: AcquireOptions): Promise<Result> {
    checkNames(options, ['key', 'owner', 'ttlMs', 'atLeastMs', 'retryExhausted', 'requestId', 'attributes', 'waitMs', 'onWaiting', ...callOptions]);
    const { requestId, ttlMs, atLeastMs = 0, attributes = {}, waitMs = 0, onWaiting = () => {}, signal } = options;
    const body = {
      key: checkKey(options.key), owner: checkOwner(options.owner), ttl_ms: Math.max(checkTTL(ttlMs), checkMs('atLeastMs', atLeastMs, 0, maxTTLMs)),
      request_id: requestId === undefined ? newRequestId() : checkText('requestId', requestId, 64), attributes: checkAttributes(attributes),
    };
    const request = { ...this.#mutation('acquire', body), read: convert.result };
    // If a grant expired before its response arrived, acquire again with a new request ID.
    const renew = (): boolean => {
      if (requestId === undefined) {
        body.request_id = newRequestId();
      }
      return requestId === undefined;
    };
    if (checkTimeout('waitMs', waitMs) > 0) {
      const granted = await new Wait(this.#transport, request, { ttlMs, waitMs, onWaiting, signal, renew }).run();
      if (granted) {
        return granted;
      }
    }
    return this.#call(request, options, renew, options.retryExhausted && waitMs === 0 ? pacedCall : call);
  }

  /** Extends a lease to at least `ttlMs` from now. */
  renew(options: LeaseName & { ttlMs: number } & CallOptions): Promise<Result> {
    return this.#checked(() => {
      checkNames(options, [...leaseName, 'ttlMs', ...callOptions]);
      return this.#call({ ...this.#mutation('renew', renewal(options)), read: convert.result }, options);
    });
  }

  /** Renews up to 1000 leases in one request. Returns a result or an error for each, in order. */
  renewBatch(renewals: readonly (LeaseName & { ttlMs: number })[], options: RenewBatchOptions = {}): Promise<(Result | LeaseError)[]> {
    return this.#checked(() => {
      checkNames(options, [...callOptions, 'onDelay']);
      const all = checkBatch('renewals', renewals).map((one) => {
        checkNames(one, [...leaseName, 'ttlMs']);
        return renewal(one);
      });
      return this.#batch('renew', { body: { renewals: all }, probe: isBulk(all.length) ? { renewals: all.slice(0, 1) } : undefined }, all.length, options);
    });
  }

  /**
   * Releases a lease. Only the owner should call this, after it has stopped working. With `to`, the key is
   * handed off to that waiter; if it is not waiting, the call fails and the lease is unchanged.
   */
  release(options: LeaseName & { to?: string } & CallOptions): Promise<Result> {
    return this.#checked(() => {
      checkNames(options, [...leaseName, 'to', ...callOptions]);
      const to = options.to === undefined ? {} : { to: checkOwner(options.to) };
      return this.#call({ ...this.#mutation('release', { ...name(options), ...to }), read: convert.result }, options);
    });
  }

  /** Releases up to 1000 leases in one request. */
  releaseBatch(releases: readonly LeaseName[], options: CallOptions = {}): Promise<(Result | LeaseError)[]> {
    return this.#checked(() => {
      checkNames(options, callOptions);
      const all = checkBatch('releases', releases).map((one) => {
        checkNames(one, leaseName);
        return name(one);
      });
      return this.#batch('release', { body: { releases: all } }, all.length, options);
    });
  }

  /** Marks the key's state written up to this epoch as erased. This cannot be undone. */
  forget(options: LeaseName & CallOptions): Promise<Result> {
    return this.#checked(() => {
      checkNames(options, [...leaseName, ...callOptions]);
      return this.#call({ ...this.#mutation('forget', name(options)), read: convert.result }, options);
    });
  }

  /** Reads a key. One that was never granted has epoch 0n. */
  get(key: string, options: CallOptions = {}): Promise<Result> {
    return this.#checked(() => {
      checkNames(options, callOptions);
      return this.#read('get', '/v1/lease', { key: checkKey(key) }, options, convert.result);
    });
  }

  /** Returns one page of keys, in byte order. */
  list(options: ListOptions = {}): Promise<Page<LeaseRecord>> {
    return this.#checked(() => {
      checkNames(options, ['prefix', 'heldOnly', 'pageSize', 'pageToken', ...callOptions]);
      const query = { prefix: options.prefix, held_only: options.heldOnly, page_size: options.pageSize, page_token: options.pageToken };
      return this.#read('list', '/v1/leases', query, options, convert.leases);
    });
  }

  /** Returns one page of the history of a key, a prefix or all keys, in log order. */
  history(options: { key?: string; prefix?: string; fromIndex?: bigint; pageSize?: number; pageToken?: string } & CallOptions = {}): Promise<Page<HistoryEntry>> {
    return this.#checked(() => {
      checkNames(options, ['key', 'prefix', 'fromIndex', 'pageSize', 'pageToken', ...callOptions]);
      const query = { key: options.key, prefix: options.prefix, from_index: options.fromIndex, page_size: options.pageSize, page_token: options.pageToken };
      return this.#read('history', '/v1/history', query, options, convert.history);
    });
  }

  /** Returns the first 100 waiters for a key and the length of its wait queue. */
  waiters(key: string, options: CallOptions = {}): Promise<{ waiters: Waiter[]; total: number }> {
    return this.#checked(() => {
      checkNames(options, callOptions);
      return this.#read('waiters', '/v1/waiters', { key: checkKey(key) }, options, convert.waiters);
    });
  }

  /**
   * Watches keys until `signal` is aborted or you exit the loop. Resumes on another node after a failure.
   *
   *     for await (const { records, events } of client.watch({ prefix: 'orders/', sync: true })) {}
   */
  watch(options: WatchOptions): AsyncGenerator<WatchMessage, void> {
    checkNames(options, ['key', 'prefix', 'renewals', 'sync', 'after', 'signal']);
    return watch(this.#transport, options);
  }

  /** Turns a validation error into a rejected promise. */
  async #checked<T>(run: () => Promise<T>): Promise<T> { return run(); }

  #mutation(operation: string, body: Record<string, unknown>): Omit<Request<never>, 'read'> {
    return { operation: `${operation} ${JSON.stringify(body['key'])}`, path: `/v1/${operation}`, body, mutates: true };
  }

  async #batch(operation: string, bodies: Pick<Request<never>, 'body' | 'probe'>, size: number, options: RenewBatchOptions): Promise<(Result | LeaseError)[]> {
    const request: Request<(Result | LeaseError)[]> = {
      operation: `${operation} ${size} leases`, path: `/v1/${operation}-batch`, ...bodies, mutates: true,
      onDelay: options.onDelay,
      read: (fields, sentAt) => convert.outcomes(fields, sentAt, size),
    };
    const outcomes = await this.#call(request, options);
    return outcomes.map((outcome) => (outcome instanceof LeaseError ? keepUnknown(request, outcome) : outcome));
  }

  #read<T>(operation: string, path: string, query: Record<string, unknown>, options: CallOptions, read: Request<T>['read']): Promise<T> {
    return this.#call({ operation, path: `${path}${convert.queryOf(query)}`, mutates: false, read }, options);
  }

  async #call<T>(request: Request<T>, options: CallOptions, renew?: () => boolean, send = call): Promise<T> {
    const limit = new Limit(checkTimeout('timeoutMs', options.timeoutMs ?? this.#timeoutMs), options.signal);
    try {
      return await send(this.#transport, request, limit, renew);
    } finally {
      limit.end();
    }
  }
}

function name(lease: LeaseName): { key: string; owner: string; epoch: string } {
  return { key: checkKey(lease.key), owner: checkOwner(lease.owner), epoch: checkEpoch(lease.epoch) };
}

function renewal(lease: LeaseName & { ttlMs: number }): Record<string, unknown> {
  return { ...name(lease), ttl_ms: checkTTL(lease.ttlMs) };
}

function checkBatch<T>(field: string, items: readonly T[]): readonly T[] {
  if (!Array.isArray(items) || items.length < 1 || items.length > 1000) {
    throw new InvalidError(field, `has ${items?.length ?? 'no'} items`, 'an array of 1 to 1000 items');
  }
  return items;
}

/** Returns an unguessable ID. randomUUID is unavailable in pages served over plain HTTP. */
function newRequestId(): string {
  return Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, '0')).join('');
}
