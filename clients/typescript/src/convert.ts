// Conversion to and from the HTTP API. Malformed responses throw, and the caller decides whether
// that makes the outcome unknown.

import { checkKey, checkPrefix } from './check.js';
import {
  HeldError,
  InvalidError,
  LeaseError,
  LostError,
  OutcomeUnknownError,
  UnavailableError,
  WrongClusterError,
} from './errors.js';
import { serializable } from './json.js';
import type {
  Result,
  HistoryEntry,
  LeaseRecord,
  Page,
  SessionRecord,
  SessionResult,
  Waiter,
  WatchEvent,
  WatchMessage,
  WatchRecord,
} from './types.js';

/** A JSON object with type-checked accessors. */
export class Fields {
  readonly #object: Record<string, unknown>;

  constructor(value: unknown) {
    if (typeof value !== 'object' || value === null || Array.isArray(value)) {
      throw new TypeError('invalid response: expected a JSON object');
    }
    this.#object = value as Record<string, unknown>;
  }

  #field<T>(name: string, type: string): T {
    const value = this.#object[name];
    if (typeof value !== type) {
      throw new TypeError(`invalid response: missing ${type} ${name}`);
    }
    return value as T;
  }

  text(name: string): string {
    return this.#field(name, 'string');
  }

  number(name: string): number {
    return this.#field(name, 'number');
  }

  flag(name: string): boolean {
    return this.#field(name, 'boolean');
  }

  /** Reads a 64-bit integer, which is encoded as a string. */
  bigint(name: string): bigint {
    const digits = this.text(name);
    if (!/^\d+$/.test(digits)) {
      throw new TypeError(`invalid response: ${name} is ${JSON.stringify(digits)}`);
    }
    return BigInt(digits);
  }

  list<T>(name: string, convert: (item: Fields) => T): T[] {
    return this.#items(name).map((item) => convert(new Fields(item)));
  }

  textList(name: string): string[] {
    return this.#items(name).map((item) => new Fields({ [name]: item }).text(name));
  }

  #items(name: string): unknown[] {
    const items = this.#object[name];
    if (!Array.isArray(items)) {
      throw new TypeError(`invalid response: missing list ${name}`);
    }
    return items;
  }

  texts(name: string): Record<string, string> {
    return { ...this.#field<Record<string, string>>(name, 'object') };
  }

  has(name: string): boolean {
    return this.#object[name] !== undefined && this.#object[name] !== null;
  }

  object(name: string): Fields {
    return new Fields(this.#object[name]);
  }
}

function watchRecord(f: Fields): WatchRecord {
  return serializable({
    key: f.text('key'),
    owner: f.text('owner'),
    epoch: f.bigint('epoch'),
    leaseUntilMs: f.number('lease_until_ms'),
    session: f.bigint('session'),
    forgottenAtEpoch: f.bigint('forgotten_at_epoch'),
    evicted: f.flag('evicted'),
    attributes: f.texts('attributes'),
  });
}

export function leaseRecord(f: Fields): LeaseRecord {
  return serializable({ ...watchRecord(f), remainingMs: f.number('remaining_ms') });
}

export function result(f: Fields, sentAt: number): Result {
  return serializable({ ...leaseRecord(f), changed: f.flag('changed'), sentAt });
}

/** Returns one result or error for each request of a batch of `size`. */
export function outcomes(f: Fields, sentAt: number, size: number): (Result | LeaseError)[] {
  const results = f.list('results', (item) => {
    if (item.has('error')) {
      return failure(item.object('error'));
    }
    const record = leaseRecord(item.object('lease'));
    return serializable({ ...record, changed: item.flag('changed'), sentAt });
  });
  if (results.length !== size) {
    throw new TypeError(`invalid response: a batch of ${size} has ${results.length} results`);
  }
  return results;
}

export function leases(f: Fields): Page<LeaseRecord> {
  return { items: f.list('leases', leaseRecord), nextPageToken: f.text('next_page_token') };
}

function sessionRecord(f: Fields): SessionRecord {
  return serializable({
    session: f.bigint('session'),
    owner: f.text('owner'),
    identity: f.text('identity'),
    ttlMs: f.number('ttl_ms'),
    untilMs: f.number('until_ms'),
    leases: f.bigint('leases'),
  });
}

export function sessionResult(f: Fields, sentAt: number): SessionResult {
  return serializable({
    ...sessionRecord(f),
    remainingMs: f.number('remaining_ms'),
    sentAt,
    detachments: f.bigint('detachments'),
    acknowledged: f.bigint('acknowledged'),
    detached: f.textList('detached'),
  });
}

export function sessions(f: Fields): Page<SessionRecord> {
  return {
    items: f.list('sessions', sessionRecord),
    nextPageToken: String(f.bigint('next') || ''),
  };
}

export function history(f: Fields): Page<HistoryEntry> {
  const entry = (e: Fields): HistoryEntry =>
    serializable({
      index: e.bigint('index'),
      op: e.text('op'),
      key: e.text('key'),
      owner: e.text('owner'),
      epoch: e.bigint('epoch'),
      session: e.bigint('session'),
      atMs: e.number('at_ms'),
      wallTime: e.text('wall_time'),
      by: e.text('by'),
    });
  return { items: f.list('entries', entry), nextPageToken: f.text('next_page_token') };
}

export function waiters(f: Fields): { waiters: Waiter[]; total: number } {
  const waiter = (w: Fields): Waiter => ({
    position: w.number('position'),
    owner: w.text('owner'),
    waitedMs: w.number('waited_ms'),
    absent: w.flag('absent'),
  });
  return { waiters: f.list('waiters', waiter), total: f.number('total') };
}

/** Returns the client address of each member by its ID; empty if it is unknown. */
export function members(f: Fields): Map<string, string> {
  return new Map(f.list('members', (m) => [m.text('id'), m.text('api_addr')]));
}

export function watchMessage(f: Fields): WatchMessage {
  const event = (e: Fields): WatchEvent =>
    serializable({
      event: e.text('event'),
      record: watchRecord(e.object('record')),
      index: e.bigint('index'),
      atMs: e.number('at_ms'),
      wallTime: e.text('wall_time'),
    });
  return {
    reset: f.flag('reset'),
    records: f.list('records', watchRecord),
    synced: f.flag('synced'),
    events: f.list('events', event),
    position: f.text('position'),
    nowMs: f.number('now_ms'),
  };
}

/** Converts a node's error response. */
export function failure(f: Fields): LeaseError {
  const reason = f.text('reason');
  const message = f.text('message');
  switch (reason) {
    case 'LEASE_HELD':
      return new HeldError(message, leaseRecord(f.object('record')), f.number('queue_position'));
    case 'LEASE_LOST':
      return new LostError(message, leaseRecord(f.object('record')));
    case 'UNAVAILABLE':
      return new UnavailableError(message);
    case 'OUTCOME_UNKNOWN':
      return new OutcomeUnknownError(message);
    case 'INVALID': {
      const {
        field = 'request',
        problem = message,
        limit = 'valid for the HTTP API',
      } = f.texts('metadata');
      return new InvalidError(field, problem, limit);
    }
    case 'WRONG_CLUSTER': {
      const metadata = f.object('metadata');
      return new WrongClusterError(
        metadata.text('expected'),
        metadata.text('actual'),
        metadata.text('successor') === 'true',
      );
    }
    default:
      return new LeaseError(reason, message, { metadata: f.texts('metadata') });
  }
}

/** Returns a URL query string, omitting undefined values. */
export function queryOf(values: Record<string, unknown>): string {
  const query = new URLSearchParams();
  for (const [field, value] of Object.entries(values)) {
    // The URL would turn an unpaired surrogate into another character, and so into another key.
    if (field === 'key' && value) {
      checkKey(value);
    } else if (field === 'prefix' && value) {
      checkPrefix(String(value));
    }
    if (value !== undefined) {
      query.set(field, String(value));
    }
  }
  return query.size === 0 ? '' : `?${query}`;
}
