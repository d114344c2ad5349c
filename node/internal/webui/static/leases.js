// The browser's copy of the leases, from which the views are drawn, and the age of that copy.
import { get } from './api.js';
import { Rows } from './rows.js';
import { Sessions } from './sessions.js';
import { Watch } from './watch.js';

/** The age at which data is stale. A watch sends a message at least every 5 seconds. */
export const STALE_MS = 7000;

/** With more leases than this, renewals are not watched: they would be most of the traffic. */
const LARGE_MODE_LEASES = 20_000;

/** The backoff after a failed page request. */
const RETRY_MS = 2000;

/** The maximum number of leases in memory. */
export const MAX_LEASES = 250_000;

/** The session ID of a lease that has none. The API sends 64-bit integers as strings. */
const NO_SESSION = '0';

/** The endedAt of a lease that was already over when it was listed. */
const LONG_AGO = -Infinity;

/** How long an ended lease stays in the list, so that a handoff is visible. */
const LINGER_MS = 5000;

/**
 * Estimates the cluster clock, as the time in the latest message plus the age of that message.
 *
 * The age is measured with both of the browser's clocks, and the larger result counts. The
 * monotonic clock stops while the computer sleeps, and the wall clock can be set back.
 */
export class ClusterClock {
  #clusterMs = 0;
  #receivedAt = null;

  set(nowMs) {
    this.#clusterMs = nowMs;
    this.#receivedAt = { monotonic: performance.now(), wall: Date.now() };
  }

  /** Milliseconds since the latest message; Infinity before the first. */
  get age() {
    if (this.#receivedAt === null) return Infinity;
    return Math.max(
      performance.now() - this.#receivedAt.monotonic,
      Date.now() - this.#receivedAt.wall,
    );
  }

  get isStale() {
    return this.age > STALE_MS;
  }

  /** The cluster clock now. While it is stale: that of the latest message. */
  now() {
    return this.#clusterMs + (this.isStale ? 0 : this.age);
  }
}

/**
 * A live copy of the leases under a prefix, or of one key. Each lease is a "row", whose fields #put
 * describes. withFree includes the keys that nobody holds.
 *
 * A watch, which is a stream of messages from the node, keeps the copy current. It begins with a
 * "listing" of the existing leases, from a message with `reset` to one with `synced`. After that,
 * it sends an event for each change. If it has missed events, it sends a new listing.
 *
 * Above LARGE_MODE_LEASES, the class switches to "large mode". It then watches without renewals,
 * and gets the listing from ordinary paged requests.
 *
 * It calls handlers.onEvents(events) for new events, to which it adds the previous owner as
 * `before`, and handlers.onChange() after any change.
 */
export class Leases {
  clock = new ClusterClock();
  /** Whether there was a complete listing. */
  isListed = false;
  /** Whether renewals are watched. If not, a lease counts as held until an event ends it. */
  hasRenewals = true;
  /** undefined while the watch works. Otherwise its error, or null if the node ended it. */
  interruption = undefined;
  /** How far the watch has got in the cluster's log. */
  position = '';
  /** The sessions, which are polled, because their renewals cause no events. */
  sessions;
  #rows = new Rows();
  #newRows = null; // collects a new listing, which replaces #rows when it is complete
  #keysWithEvents = null; // while pages are read: the keys that had an event
  #prefix;
  #key;
  #watch;
  #handlers;

  constructor({ prefix = '', key = '', withFree }, handlers) {
    this.#handlers = handlers;
    this.#prefix = prefix;
    this.#key = key;
    this.sessions = new Sessions(key);
    this.withFree = withFree;
    this.#watch = new Watch(
      { prefix, key, sync: true, renewals: true, held_only: !withFree },
      {
        onMessage: (message, isCurrent) => this.#applyMessage(message, isCurrent),
        onInterrupted: (error) => this.#interrupt(error),
      },
    );
  }

  get isFull() {
    return this.#rows.size >= MAX_LEASES;
  }

  get(key) {
    return this.#rows.get(key);
  }

  restart() {
    this.sessions = new Sessions(this.#key);
    this.#watch.restart();
  }

  close() {
    this.#keysWithEvents = null;
    this.#watch.close();
  }

  /**
   * Starts again without renewals. The listing of a watch would repeat every lease that is renewed
   * meanwhile, so the leases are read in pages instead. That begins only once the watch is running,
   * so that no change falls between the two.
   */
  #switchToLargeMode() {
    this.close();
    this.hasRenewals = false;
    this.#newRows = new Rows();
    let hasBegun = false;
    this.#watch = new Watch(
      { prefix: this.#prefix },
      {
        onMessage: (message, isCurrent) => {
          if (!hasBegun) this.#readPages();
          hasBegun = true;
          this.#applyMessage(message, isCurrent);
        },
        onInterrupted: (error) => {
          this.#interrupt(error);
          // The node no longer has the events that were missed, so list the leases again.
          if (error?.reason === 'COMPACTED') this.#switchToLargeMode();
        },
      },
    );
  }

  /** Lists the leases while the watch runs. An event takes precedence over a page, which may be older. */
  async #readPages() {
    // The set also identifies this listing. Finishing it, starting another, or closing replaces
    // #keysWithEvents, which ends the loop.
    const ownKeys = new Set();
    this.#keysWithEvents = ownKeys;
    const request = {
      prefix: this.#prefix,
      held_only: !this.withFree,
      page_size: 1000,
      page_token: '',
    };
    while (ownKeys === this.#keysWithEvents) {
      // After an error, this waits for RETRY_MS and leaves page undefined, so the request is
      // repeated.
      const page = await get('v1/leases', request).catch((error) => {
        this.#interrupt(error);
        return new Promise((resolve) => {
          setTimeout(resolve, RETRY_MS);
        });
      });
      if (page === undefined || ownKeys !== this.#keysWithEvents) continue;

      for (const lease of page.leases.filter(({ key }) => !ownKeys.has(key))) {
        this.#put(this.#newRows, lease, page.now_ms);
        const row = this.#newRows.get(lease.key);
        if (row !== undefined && lease.remaining_ms === 0) row.endedAt = LONG_AGO;
      }

      request.page_token = page.next_page_token;
      if (request.page_token === '' || this.#newRows.size >= MAX_LEASES) {
        this.#finishListing();
        this.#handlers.onChange();
      }
    }
  }

  #interrupt(error) {
    this.interruption = error;
    this.#handlers.onChange();
  }

  /**
   * Applies a message of the watch. isCurrent is false while the watch replays missed events, whose
   * times must not set the clock.
   */
  #applyMessage(message, isCurrent) {
    // A reset begins a new listing. The old rows stay visible until that is complete.
    if (message.reset && this.isListed) this.#newRows = new Rows();
    const rows = this.#newRows ?? this.#rows;
    for (const record of message.records) this.#put(rows, record, message.now_ms);
    for (const event of message.events) {
      this.#keysWithEvents?.add(event.record.key);
      event.before = rows.get(event.record.key)?.owner;
      if (event.event === 'retired') {
        rows.delete(event.record.key);
      } else {
        this.#put(rows, event.record, event.at_ms, event.event);
      }
    }

    if (message.synced) {
      for (const row of rows.inOrder()) {
        // A lease that has expired by the end of the listing gets no event, so mark it here. One
        // with a session lasts as long as the session, whatever its own deadline says.
        if (row.session === NO_SESSION && row.until <= message.now_ms) row.endedAt ??= LONG_AGO;
      }
      this.#finishListing();
    }

    if (message.position !== '') this.position = message.position;
    if (isCurrent && message.now_ms > 0) {
      this.clock.set(message.now_ms);
      this.interruption = undefined;
    }
    if (message.events.length > 0) this.#handlers.onEvents(message.events);
    if (this.hasRenewals && rows.size > LARGE_MODE_LEASES) this.#switchToLargeMode();
    this.#handlers.onChange();
  }

  #finishListing() {
    this.#rows = this.#newRows ?? this.#rows;
    this.#newRows = null;
    this.#keysWithEvents = null;
    this.isListed = true;
  }

  /**
   * Stores a lease, as the API sends it, in rows. event is the kind of event that has changed it,
   * at the cluster time atMs, or undefined in a listing.
   */
  #put(rows, record, atMs, event) {
    const old = rows.get(record.key);
    // Epoch 0 means that the cluster has deleted the key's record.
    if (record.epoch === '0') {
      rows.delete(record.key);
      return;
    }
    if (old === undefined && rows.size >= MAX_LEASES) return;

    const isOver = event === 'expired' || (event !== undefined && record.lease_until_ms <= atMs);
    const showsTtl = event === 'acquired' || event === 'renewed';
    // The record of a renewal omits the attributes.
    const omitsAttributes =
      old?.epoch === record.epoch && Object.keys(record.attributes).length === 0;
    rows.set(record.key, {
      owner: record.owner,
      epoch: record.epoch,
      until: record.lease_until_ms, // on the cluster clock
      evicted: record.evicted,
      session: record.session,
      attributes: omitsAttributes ? old.attributes : record.attributes,
      ttl: showsTtl ? record.lease_until_ms - atMs : (old?.ttl ?? 0), // 0 if unknown
      isRenewed: event === 'renewed',

      // These times are on the browser's clock.
      seenAt: performance.now(),
      endedAt: isOver ? performance.now() : undefined,
      grantedAt: event === 'acquired' ? performance.now() : old?.grantedAt,

      // leasesview.js caches these: the time that a full bar stands for, and the text to search.
      longest: undefined,
      text: event === 'renewed' ? old?.text : undefined,
    });
  }

  /** Returns the visible rows in key order, and deletes those that ended over LINGER_MS ago. */
  visible() {
    const since = performance.now() - LINGER_MS;
    const visible = [];
    for (const row of this.#rows.inOrder()) {
      if (this.withFree || row.endedAt === undefined || row.endedAt > since) {
        visible.push(row);
      } else {
        this.#rows.delete(row.key);
      }
    }
    return visible;
  }

  /**
   * The session that renews a lease, or undefined if it is not known. A lease joins its session by
   * a renewal, so row.session cannot be trusted in large mode.
   */
  sessionOf(row) {
    const isAttached = row.session !== NO_SESSION && row.endedAt === undefined;
    return isAttached && this.hasRenewals ? this.sessions.get(row.session) : undefined;
  }

  /** The time left on a lease in milliseconds; null if unknown. */
  left(row) {
    if (row.endedAt !== undefined) return 0;
    if (!this.hasRenewals && !row.evicted) return null; // it may have been renewed
    if (this.clock.age === Infinity) return null; // the clock arrives with the end of the listing

    // The latest poll may lack the row's session for two reasons. If the poll is older than the
    // row, the session may be new, and the time left is unknown. Otherwise, the session has
    // expired.
    const session = this.sessionOf(row);
    const isSessionMissing = row.session !== NO_SESSION && session === undefined;
    if (isSessionMissing && this.sessions.polledAt < row.seenAt) return null;

    const until = Math.max(row.until, session?.until ?? 0);
    return Math.max(until - this.clock.now(), 0);
  }
}
