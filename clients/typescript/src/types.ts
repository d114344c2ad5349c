/** The stored state of a key. */
export interface LeaseRecord {
  /** 1 to 512 bytes. */
  key: string;
  /** The owner of the latest lease. */
  owner: string;
  /** The fencing token, incremented by each grant. 0n if the key has no record. */
  epoch: bigint;
  /** The maximum time left on the lease; 0 if the key is free. */
  remainingMs: number;
  /**
   * The expiry on the cluster clock, which pauses while there is no leader. Do not compare it with
   * a local clock.
   */
  leaseUntilMs: number;
  /**
   * The session to which the lease is attached; 0n for none. Renewing the session extends the
   * lease, but causes no watch event or history entry.
   */
  session: bigint;
  /**
   * The epoch at which the key was last forgotten; 0n if never. Ignore the data that your
   * application wrote at or below this epoch: it counts as erased.
   */
  forgottenAtEpoch: bigint;
  /** The owner was evicted and cannot renew the lease. */
  evicted: boolean;
  /** Metadata about the owner. Empty in the result of a renewal and in a "renewed" event. */
  attributes: Record<string, string>;
}

/** The result of an operation on one key. */
export interface Result extends LeaseRecord {
  /** False if the operation was a no-op. */
  changed: boolean;
  /**
   * When the successful attempt was sent, on the client's clock. Count `remainingMs` from this
   * time, not from the arrival of the response.
   */
  sentAt: number;
}

/** @internal Marks a call as recovery traffic, so that even its first attempt takes a token. */
export const recovery = Symbol('recovery');

/** Options of every call. */
export interface CallOptions {
  /** Cancels the call. The signal's reason becomes the error's cause. */
  signal?: AbortSignal | undefined;
  /** The timeout, including retries. Default: the client's timeout. */
  timeoutMs?: number | undefined;
  /** @internal */
  [recovery]?: boolean;
}

/** Identifies a lease. */
export interface LeaseName {
  key: string;
  owner: string;
  epoch: bigint;
}

/** A renewal of a lease. */
export interface RenewRequest extends LeaseName {
  ttlMs: number;
  /**
   * Also attaches the lease to this session, if it is unexpired and the caller's own. The renewal
   * succeeds either way: check `session` in the result.
   */
  session?: bigint;
}

/** A release of a lease. */
export interface ReleaseRequest extends LeaseName {
  /** Keeps the key taken for this long, but not beyond the lease's expiry. Default: 0. */
  keepMs?: number;
}

/** A session, which extends all attached leases with one renewal. */
export interface SessionRecord {
  /** The ID. It is never reused, and is not secret. */
  session: bigint;
  owner: string;
  /**
   * The authenticated name of the client that opened the session. No other client can use it. Empty
   * without an access policy.
   */
  identity: string;
  ttlMs: number;
  /** The expiry on the cluster clock. An expired session never resumes. */
  untilMs: number;
  /** The number of attached leases. */
  leases: bigint;
}

/**
 * The result of opening or renewing a session.
 *
 * A lease can leave its session, for example when it is evicted. Renewing the session then no
 * longer extends it. The cluster numbers these "detachments" from 1, and reports each until you
 * acknowledge it. See "Process detachments" in docs/reference/write-a-client.md.
 *
 * For example, `acknowledged` is 3n, `detached` is ["a", "b"] and `detachments` is 6n. Then "a" is
 * number 4, "b" is number 5, and number 6 needs another renewal.
 */
export interface SessionResult extends SessionRecord, Pick<Result, 'sentAt'> {
  /** The time left on the session and the leases that are still attached. */
  remainingMs: number;
  /**
   * The number of detachments since the session was opened. Apply `remainingMs` only once you have
   * processed them all.
   */
  detachments: bigint;
  /**
   * The number of detachments that precede `detached`. If you have processed fewer, you have
   * missed some keys, so treat the session as lost.
   */
  acknowledged: bigint;
  /**
   * The keys of the detachments from number `acknowledged` + 1 on. If the list ends before number
   * `detachments`, acknowledge it in another renewal to get the rest.
   */
  detached: string[];
}

/** A page of a listing. */
export interface Page<T> {
  items: T[];
  /** For the next page; empty on the last. */
  nextPageToken: string;
}

/** One successful operation in the history. */
export interface HistoryEntry {
  /** Position in the log. */
  index: bigint;
  /** "acquire", "renew", "release", "forget", "evict", "retire" or "restore". */
  op: string;
  key: string;
  owner: string;
  epoch: bigint;
  /** The session to which a renewal attached the lease; 0n for none. */
  session: bigint;
  /** The cluster clock at which it was decided. */
  atMs: number;
  /** The leader's wall clock time, for display only. */
  wallTime: string;
  /** Who evicted the owner or retired the key; empty if unknown. */
  by: string;
}

/** An entry in a key's wait queue. */
export interface Waiter {
  /** 1 for the next to be granted the key. */
  position: number;
  owner: string;
  waitedMs: number;
  /** The waiter has no request open: it is between two requests, or has disconnected. */
  absent: boolean;
}

/**
 * A record in a watch. A lease with a session is held until an event ends it. A lease without one
 * has `leaseUntilMs - nowMs` left, where `nowMs` is that of the {@link WatchMessage}.
 */
export type WatchRecord = Omit<LeaseRecord, 'remainingMs'>;

/** A change to a key. */
export interface WatchEvent {
  /**
   * "acquired", "renewed", "released", "forgotten", "expired", "evicted", "retired", "restored".
   */
  event: string;
  /** The record after the event, or before it for a retired key. */
  record: WatchRecord;
  index: bigint;
  atMs: number;
  wallTime: string;
}

/**
 * One message of a watch. Even an idle watch receives one at least every 5 seconds.
 *
 * With the option `sync`, a watch first sends a "listing" of the held keys, which can take several
 * messages, from `reset` to `synced`. Events follow it.
 */
export interface WatchMessage {
  /** A listing begins: discard all previously received state. */
  reset: boolean;
  /** The held keys, each once, in the message that has `synced`. Empty in all others. */
  records: WatchRecord[];
  /** The listing is complete. */
  synced: boolean;
  /** Events in log order. */
  events: WatchEvent[];
  /** Pass it as `after` to resume the watch. Empty if the watch cannot resume here. */
  position: string;
  /** The cluster clock at `position`. If that is empty, the clock at the last record or event. */
  nowMs: number;
}

/** Options of a watch. Set either `key` or `prefix`. */
export interface WatchOptions {
  key?: string;
  prefix?: string;
  /** Includes renewal events. */
  renewals?: boolean;
  /** Starts with a listing of the held keys, and lists again if events were missed. */
  sync?: boolean;
  /** Resumes after this position. */
  after?: string;
  /** Ends the watch. */
  signal?: AbortSignal;
}
