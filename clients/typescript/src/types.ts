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
  /** The expiry on the cluster clock. Do not compare it with a local clock. */
  leaseUntilMs: number;
  /**
   * The session to which the lease is attached; 0n for none. It extends the lease without events or
   * history entries.
   */
  session: bigint;
  /** State written at or below this epoch counts as erased; 0n for none. */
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

/** Options of every call. */
export interface CallOptions {
  /** Cancels the call. The signal's reason becomes the error's cause. */
  signal?: AbortSignal | undefined;
  /** The timeout, including retries. Default: the client's timeout. */
  timeoutMs?: number | undefined;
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
  /** The lease ends after this time, or at its expiry if that is earlier. Default: 0. */
  keepMs?: number;
}

/** A session, which extends all attached leases with one renewal. */
export interface SessionRecord {
  /** The ID. It is never reused, and is not secret. */
  session: bigint;
  owner: string;
  /** The only client that can use the session; empty without an access policy. */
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
   * The number of detachments that precede `detached`. If you have processed fewer, treat the
   * session as lost.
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

/** One granted operation. */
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
 * A record in a watch. A lease with a session is held until an event ends it. Any other has
 * `leaseUntilMs - nowMs` left.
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

/** One message of a watch. Even an idle watch receives one at least every 5 seconds. */
export interface WatchMessage {
  /** A listing begins: discard all previously received state. */
  reset: boolean;
  /** Part of the listing. A key's last record wins, and epoch 0n removes the key. */
  records: WatchRecord[];
  /** The listing is complete. */
  synced: boolean;
  /** Events in log order. */
  events: WatchEvent[];
  /** Pass it as `after` to resume the watch. Empty if the watch cannot resume here. */
  position: string;
  /** The cluster clock at the position, or else as of the last record or event. */
  nowMs: number;
}

/** Options of a watch. Set either `key` or `prefix`. */
export interface WatchOptions {
  key?: string;
  prefix?: string;
  /** Includes renewal events. */
  renewals?: boolean;
  /** Starts with a listing of the current state, and lists again if events were missed. */
  sync?: boolean;
  /** Resumes after this position. */
  after?: string;
  /** Ends the watch. */
  signal?: AbortSignal;
}
