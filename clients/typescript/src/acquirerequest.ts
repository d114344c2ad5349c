import {
  checkAttributes,
  checkKey,
  checkMs,
  checkOwner,
  checkTTL,
  checkText,
  maxTTLMs,
} from './check.js';
import { result } from './convert.js';
import type { LeaseError } from './errors.js';
import { randomHex } from './hex.js';
import { realTime } from './realtime.js';
import type { Request } from './transport.js';
import type { Result } from './types.js';

/** The highest `waited_ms` that the cluster accepts. */
const maxWaitedMs = 600_000;

interface AcquireFields {
  key: string;
  owner: string;
  ttlMs: number;
  /** How long the key stays taken at least. If that exceeds ttlMs, it becomes the grant's TTL. */
  atLeastMs?: number;
  requestId?: string;
  attributes?: Record<string, string>;
}

/**
 * AcquireRequest is the request that all attempts of an acquire share. The cluster identifies it by
 * its ID: repeating it returns the same grant, or a LostError if that grant has ended.
 */
export class AcquireRequest implements Request<Result> {
  readonly operation: string;
  readonly path = '/v1/acquire';
  readonly mutates = true;
  /** Parses the response. */
  readonly read = result;
  readonly body: { owner: string; request_id: string; [field: string]: unknown };
  /** The error of the latest attempt whose outcome is unknown, and which may have been granted. */
  unknownError: LeaseError | undefined;
  cause: LeaseError | undefined;
  /** False if the caller has chosen the ID. */
  readonly canReplaceId: boolean;
  /** When the request was created, from `realTime.now()`. */
  readonly began: number;

  /** Throws an InvalidError if a field is invalid. */
  constructor({ key, owner, ttlMs, atLeastMs = 0, requestId, attributes = {} }: AcquireFields) {
    this.body = {
      key: checkKey(key),
      owner: checkOwner(owner),
      ttl_ms: Math.max(checkTTL(ttlMs), checkMs('atLeastMs', atLeastMs, 0, maxTTLMs)),
      request_id: requestId === undefined ? newRequestId() : checkText('requestId', requestId, 64),
      attributes: checkAttributes(attributes),
    };
    this.operation = `acquire ${JSON.stringify(key)}`;
    this.canReplaceId = requestId === undefined;
    this.began = realTime.now();
  }

  get mayBeGranted(): boolean {
    return this.unknownError !== undefined;
  }

  /** Starts over with a new ID, so that a request whose grant has ended can be granted again. */
  replaceId(): void {
    this.body.request_id = newRequestId();
    this.unknownError = undefined;
  }

  /**
   * Returns the body of a poll: an acquire that waits in the queue of a held key for up to `ms`.
   *
   * A longer wait is a series of overlapping polls with the same ID. They can arrive out of order,
   * so each states how long the caller has waited in total. The leader keeps the poll with the
   * highest `waited_ms`, which is the newest.
   */
  pollBody(ms: number): Record<string, unknown> {
    const waitedMs = Math.min(maxWaitedMs, Math.floor(realTime.now() - this.began));
    return { ...this.body, wait_ms: ms, waited_ms: waitedMs };
  }
}

function newRequestId(): string {
  return randomHex(16);
}
