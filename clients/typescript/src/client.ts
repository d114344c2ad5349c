import { Acquire, type AcquireOptions } from './acquire.js';
import { Caller } from './caller.js';
import {
  checkBigint,
  checkKey,
  checkMs,
  checkNames,
  checkOwner,
  checkTTL,
  checkTimeout,
  maxTTLMs,
} from './check.js';
import type { Clock } from './clock.js';
import * as convert from './convert.js';
import { InvalidError, LeaseError } from './errors.js';
import { newTransport, withEnvironment, type ClientOptions } from './options.js';
import { keepUnknown } from './outcome.js';
import { LocalQueues } from './queue.js';
import type { Request, Transport } from './transport.js';
import type {
  CallOptions,
  HistoryEntry,
  LeaseName,
  LeaseRecord,
  Page,
  ReleaseRequest,
  RenewRequest,
  Result,
  SessionRecord,
  SessionResult,
  Waiter,
  WatchMessage,
  WatchOptions,
} from './types.js';
import type { Upkeep } from './upkeep.js';
import type { Warnings } from './warnings.js';
import { watch } from './watch.js';

export type { AcquireOptions };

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

/** Options of {@link Client.renewSession}. */
export interface RenewSessionOptions extends RenewBatchOptions {
  session: bigint;
  owner: string;
  /** The number of detachments (keys that left the session) you have processed. Default: 0n. */
  acknowledged?: bigint;
  /**
   * Up to 1000 releases to apply first, so that the session does not keep leases whose own release
   * has failed.
   */
  releases?: readonly ReleaseRequest[];
}

// Option names for checkNames, which rejects all others, so that a misspelling is an error.
const callOptions = ['signal', 'timeoutMs'] as const;
const leaseName = ['key', 'owner', 'epoch'] as const;

/**
 * A client of a leasenode cluster. Until a call times out, it retries failed attempts, and also
 * tries another node while one is slow. It then throws "UNAVAILABLE" if the request was not
 * applied, or "OUTCOME_UNKNOWN" if it may have been.
 *
 * A Client does not renew leases automatically or track their expiry. Use a Holder for that.
 */
export class Client {
  /** The clock of {@link Result.sentAt}. */
  readonly clock: Clock;
  readonly #transport: Transport;
  readonly #caller: Caller;
  readonly #queues = new LocalQueues();

  /**
   * Does not wait for a connection. Without endpoints, it is configured by the environment: see
   * {@link ClientOptions.endpoints}. LEASENODE_CLUSTER_ID also applies with endpoints.
   */
  constructor(options?: ClientOptions);
  constructor(endpoints: readonly string[] | undefined, options?: Omit<ClientOptions, 'endpoints'>);
  constructor(first?: readonly string[] | ClientOptions, rest: ClientOptions = {}) {
    const firstIsOptions = typeof first === 'object' && !Array.isArray(first);
    const given = firstIsOptions ? first : { ...rest, endpoints: first };
    const options = withEnvironment(given as ClientOptions);
    const timeoutMs = checkTimeout('timeoutMs', options.timeoutMs ?? 10_000);
    this.#transport = newTransport(options);
    this.#caller = new Caller(this.#transport, timeoutMs);
    this.clock = this.#transport.clock;
  }

  /**
   * The ID of the only cluster whose responses this client accepts; empty until it is known. It
   * changes only when the client moves on to a cluster that was restored from a backup.
   */
  get clusterId(): string {
    return this.#transport.identity.id;
  }

  /**
   * Aborted with a {@link RolledBackError} when the client detects that its cluster has gone back
   * to older data. After a change of {@link clusterId}, this is a new signal.
   */
  get rolledBack(): AbortSignal {
    return this.#transport.identity.rolledBack;
  }

  /** @internal */
  get timeoutMs(): number {
    return this.#caller.timeoutMs;
  }

  /** @internal */
  get warnings(): Warnings {
    return this.#transport.warnings;
  }

  /** @internal */
  get upkeep(): Upkeep {
    return this.#transport.upkeep;
  }

  /** Acquires a key. If it is held, waits up to `waitMs` and then throws a {@link HeldError}. */
  async acquire(options: AcquireOptions): Promise<Result> {
    checkNames(options, [
      'key',
      'owner',
      'ttlMs',
      'atLeastMs',
      'retryExhausted',
      'requestId',
      'attributes',
      'waitMs',
      'onWaiting',
      'onAbandoned',
      ...callOptions,
    ]);
    const acquire = new Acquire(this.#caller, options);
    const { waitMs = 0 } = options;
    checkTimeout('waitMs', waitMs);
    return waitMs === 0 ? acquire.runWithoutWaiting() : acquire.runWaiting(this.#queues);
  }

  /** Extends a lease to at least `ttlMs` from now. */
  renew(options: RenewRequest & CallOptions): Promise<Result> {
    return this.#checked(() => {
      checkNames(options, [...leaseName, 'ttlMs', 'session', ...callOptions]);
      return this.#mutate('renew', renewalFields(options), options);
    });
  }

  /** Renews up to 1000 leases in one request. Returns a result or an error for each, in order. */
  renewBatch(
    renewals: readonly RenewRequest[],
    options: RenewBatchOptions = {},
  ): Promise<(Result | LeaseError)[]> {
    return this.#checked(() => {
      checkNames(options, [...callOptions, 'onDelay']);
      const all = checkBatch('renewals', renewals).map((one) => {
        checkNames(one, [...leaseName, 'ttlMs', 'session']);
        return renewalFields(one);
      });
      return this.#batch('renew', { renewals: all }, all.length, options);
    });
  }

  /**
   * Opens a session without leases; a Holder does that automatically. After an unknown outcome,
   * open another: an unused session expires after its TTL.
   */
  openSession(options: { owner: string; ttlMs: number } & CallOptions): Promise<SessionResult> {
    return this.#checked(() => {
      checkNames(options, ['owner', 'ttlMs', ...callOptions]);
      const body = { owner: checkOwner(options.owner), ttl_ms: checkTTL(options.ttlMs) };
      return this.#caller.call(
        {
          operation: 'open session',
          path: '/v1/open-session',
          body,
          mutates: true,
          read: convert.sessionResult,
        },
        options,
      );
    });
  }

  /**
   * Extends a session and its attached leases to the session's TTL from now. Throws "SESSION_LOST"
   * if the session has expired, is not the caller's, or has a key that the caller may no longer
   * hold.
   */
  renewSession(options: RenewSessionOptions): Promise<SessionResult> {
    return this.#checked(() => {
      checkNames(options, [
        'session',
        'owner',
        'acknowledged',
        'releases',
        'onDelay',
        ...callOptions,
      ]);
      const { session, acknowledged = 0n, releases = [], onDelay } = options;
      const body = {
        session: checkBigint('session', session, 1n),
        owner: checkOwner(options.owner),
        acknowledged: checkBigint('acknowledged', acknowledged, 0n),
        releases: releases?.length === 0 ? [] : releaseList(releases),
      };
      return this.#caller.call(
        {
          operation: `renew session ${session}`,
          path: '/v1/renew-session',
          body,
          mutates: true,
          renewal: true,
          lingers: true, // the leader may delay it on purpose, to commit many renewals together
          onDelay,
          read: convert.sessionResult,
        },
        options,
      );
    });
  }

  /**
   * Releases a lease. Only the owner should call this, after it has stopped working. With `to`, the
   * key is handed off to that waiter; if it is not waiting, the call fails and the lease is
   * unchanged.
   */
  release(options: ReleaseRequest & { to?: string } & CallOptions): Promise<Result> {
    return this.#checked(() => {
      checkNames(options, [...leaseName, 'to', 'keepMs', ...callOptions]);
      const to = options.to === undefined ? {} : { to: checkOwner(options.to) };
      return this.#mutate('release', { ...releaseFields(options), ...to }, options);
    });
  }

  /** Releases up to 1000 leases in one request. */
  releaseBatch(
    releases: readonly ReleaseRequest[],
    options: CallOptions = {},
  ): Promise<(Result | LeaseError)[]> {
    return this.#checked(() => {
      checkNames(options, callOptions);
      const all = releaseList(releases);
      return this.#batch('release', { releases: all }, all.length, options);
    });
  }

  /** Marks the key's state written up to this epoch as erased. This cannot be undone. */
  forget(options: LeaseName & CallOptions): Promise<Result> {
    return this.#checked(() => {
      checkNames(options, [...leaseName, ...callOptions]);
      return this.#mutate('forget', nameFields(options), options);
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
      const query = {
        prefix: options.prefix,
        held_only: options.heldOnly,
        page_size: options.pageSize,
        page_token: options.pageToken,
      };
      return this.#read('list', '/v1/leases', query, options, convert.leases);
    });
  }

  /**
   * Returns one page of the unexpired sessions, in ID order. It needs permission to read all keys.
   */
  sessions(options: Omit<ListOptions, 'prefix' | 'heldOnly'> = {}): Promise<Page<SessionRecord>> {
    return this.#checked(() => {
      checkNames(options, ['pageSize', 'pageToken', ...callOptions]);
      return this.#read(
        'sessions',
        '/v1/sessions',
        { page_size: options.pageSize, after: options.pageToken || undefined },
        options,
        convert.sessions,
      );
    });
  }

  /** Returns one page of the history of a key, a prefix or all keys, in log order. */
  history(
    options: {
      key?: string;
      prefix?: string;
      fromIndex?: bigint;
      pageSize?: number;
      pageToken?: string;
    } & CallOptions = {},
  ): Promise<Page<HistoryEntry>> {
    return this.#checked(() => {
      checkNames(options, ['key', 'prefix', 'fromIndex', 'pageSize', 'pageToken', ...callOptions]);
      const query = {
        key: options.key,
        prefix: options.prefix,
        from_index: options.fromIndex,
        page_size: options.pageSize,
        page_token: options.pageToken,
      };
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
   * Watches keys until `signal` is aborted or you exit the loop. Resumes on another node after a
   * failure.
   *
   *     for await (const { records, events } of client.watch({ prefix: 'orders/', sync: true })) {}
   */
  watch(options: WatchOptions): AsyncGenerator<WatchMessage, void> {
    checkNames(options, ['key', 'prefix', 'renewals', 'sync', 'after', 'signal']);
    return watch(this.#transport, options);
  }

  /** Turns a validation error into a rejected promise. */
  async #checked<T>(run: () => Promise<T>): Promise<T> {
    return run();
  }

  /** Sends a request that changes one key. */
  #mutate(operation: string, body: Record<string, unknown>, options: CallOptions): Promise<Result> {
    const request = {
      operation: `${operation} ${JSON.stringify(body['key'])}`,
      path: `/v1/${operation}`,
      body,
      mutates: true,
      renewal: operation === 'renew',
      read: convert.result,
    };
    return this.#caller.call(request, options);
  }

  /** Sends a batch. A rejected item counts as unknown if an earlier attempt may have applied it. */
  async #batch(
    operation: string,
    body: Record<string, unknown>,
    size: number,
    options: RenewBatchOptions,
  ): Promise<(Result | LeaseError)[]> {
    const request: Request<(Result | LeaseError)[]> = {
      operation: `${operation} ${size} leases`,
      path: `/v1/${operation}-batch`,
      body,
      mutates: true,
      renewal: operation === 'renew',
      lingers: size > 100, // a large batch is slow, and expensive to repeat
      onDelay: options.onDelay,
      read: (fields, sentAt) => convert.outcomes(fields, sentAt, size),
    };
    const outcomes = await this.#caller.call(request, options);
    return outcomes.map((outcome) =>
      outcome instanceof LeaseError ? keepUnknown(request, outcome) : outcome,
    );
  }

  #read<T>(
    operation: string,
    path: string,
    query: Record<string, unknown>,
    options: CallOptions,
    read: Request<T>['read'],
  ): Promise<T> {
    return this.#caller.call(
      { operation, path: `${path}${convert.queryOf(query)}`, mutates: false, read },
      options,
    );
  }
}

// These functions validate parts of a request, and convert them to the fields of the HTTP API.

function nameFields(lease: LeaseName): { key: string; owner: string; epoch: string } {
  return {
    key: checkKey(lease.key),
    owner: checkOwner(lease.owner),
    epoch: checkBigint('epoch', lease.epoch, 1n),
  };
}

function renewalFields(lease: RenewRequest): Record<string, unknown> {
  return { ...nameFields(lease), ttl_ms: checkTTL(lease.ttlMs), session: sessionOf(lease) };
}

function releaseFields({ keepMs = 0, ...lease }: ReleaseRequest): Record<string, unknown> {
  return { ...nameFields(lease), keep_ms: checkMs('keepMs', keepMs, 0, maxTTLMs) || undefined };
}

function releaseList(releases: readonly ReleaseRequest[]): Record<string, unknown>[] {
  return checkBatch('releases', releases).map((one) => {
    checkNames(one, [...leaseName, 'keepMs']);
    return releaseFields(one);
  });
}

function sessionOf({ session }: { session?: bigint }): string | undefined {
  return session === undefined ? undefined : checkBigint('session', session, 0n);
}

function checkBatch<T>(field: string, items: readonly T[]): readonly T[] {
  if (!Array.isArray(items) || items.length < 1 || items.length > 1000) {
    throw new InvalidError(
      field,
      `has ${items?.length ?? 'no'} items`,
      'an array of 1 to 1000 items',
    );
  }
  return items;
}
