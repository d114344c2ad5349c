// The local copy of the leases, and its age.
import { get } from './api.js';
import { Rows } from './rows.js';
import { Sessions } from './sessions.js';
import { Watch } from './watch.js';

/** The age at which data is stale. A watch sends a message at least every 5 seconds. */
export const STALE_MS = 7000;

/** With more leases than this, renewals are not watched: they would be most of the traffic. */
const MAX_RENEWED = 20_000;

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
 * The cluster clock, extrapolated from the latest message. Its age uses both browser clocks,
 * because the monotonic one stops during sleep and the wall clock can jump back.
 */
export class ClusterClock {
  #base = 0;
  #at = null;

  set(nowMs) {
    this.#base = nowMs;
    this.#at = { monotonic: performance.now(), wall: Date.now() };
  }

  /** Milliseconds since the latest message; Infinity before the first. */
  get age() {
    if (this.#at === null) return Infinity;
    return Math.max(performance.now() - this.#at.monotonic, Date.now() - this.#at.wall);
  }

  get isStale() {
    return this.age > STALE_MS;
  }

  /** The cluster clock now. While it is stale: that of the latest message. */
  now() {
    return this.#base + (this.isStale ? 0 : this.age);
  }
}

/**
 * The leases under a prefix, or of one key. It calls onEvents(events) for new events, and
 * onChange() after any change. event.before is the previous owner.
 *
 * Its watch first lists the existing leases, and then sends an event for each change. Each lease is
 * stored as a row, whose fields #put describes.
 */
export class Leases {
  clock = new ClusterClock();
  /** Whether there was a complete listing. */
  isListed = false;
  /** Whether renewals are watched. If not, a lease counts as held until an event ends it. */
  hasRenewals = true;
  /** Why the watch is interrupted: an error or null. undefined while it works. */
  interruption = undefined;
  position = '';
  sessions;
  #rows = new Rows();
  #next = null; // a listing that is to replace rows
  #changed = null; // while pages are read: the keys that had an event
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
        onMessage: (message, isCurrent) => this.#take(message, isCurrent),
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
    this.#changed = null;
    this.#watch.close();
  }

  /**
   * Starts again without renewals, and reads the leases in pages. The listing of a watch would
   * repeat every lease that is renewed meanwhile.
   */
  #watchMany() {
    this.close();
    this.hasRenewals = false;
    this.#next = new Rows();
    let hasBegun = false;
    this.#watch = new Watch(
      { prefix: this.#prefix },
      {
        onMessage: (message, isCurrent) => {
          if (!hasBegun) this.#readPages();
          hasBegun = true;
          this.#take(message, isCurrent);
        },
        onInterrupted: (error) => {
          this.#interrupt(error);
          if (error?.reason === 'COMPACTED') this.#watchMany();
        },
      },
    );
  }

  /** Lists the leases while the watch runs. An event takes precedence over a page, which may be older. */
  async #readPages() {
    // Closing, finishing or starting another listing replaces #changed, which ends this loop.
    const changed = new Set();
    this.#changed = changed;
    const request = {
      prefix: this.#prefix,
      held_only: !this.withFree,
      page_size: 1000,
      page_token: '',
    };
    while (changed === this.#changed) {
      const page = await get('v1/leases', request).catch((error) => {
        this.#interrupt(error);
        return new Promise((resolve) => {
          setTimeout(resolve, RETRY_MS);
        });
      });
      if (page === undefined || changed !== this.#changed) continue;

      for (const lease of page.leases.filter(({ key }) => !changed.has(key))) {
        this.#put(this.#next, lease, page.now_ms);
        const row = this.#next.get(lease.key);
        if (row !== undefined && lease.remaining_ms === 0) row.endedAt = LONG_AGO;
      }

      request.page_token = page.next_page_token;
      if (request.page_token === '' || this.#next.size >= MAX_LEASES) {
        this.#finishListing();
        this.#handlers.onChange();
      }
    }
  }

  #interrupt(error) {
    this.interruption = error;
    this.#handlers.onChange();
  }

  /** Applies a message of the watch. */
  #take(message, isCurrent) {
    // A reset begins a new listing. The old rows stay visible until that is complete.
    if (message.reset && this.isListed) this.#next = new Rows();
    const rows = this.#next ?? this.#rows;
    for (const record of message.records) this.#put(rows, record, message.now_ms);
    for (const event of message.events) {
      this.#changed?.add(event.record.key);
      event.before = rows.get(event.record.key)?.owner;
      if (event.event === 'retired') {
        rows.delete(event.record.key);
      } else {
        this.#put(rows, event.record, event.at_ms, event.event);
      }
    }

    if (message.synced) {
      for (const row of rows.inOrder()) {
        // no event follows for what ended meanwhile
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
    if (this.hasRenewals && rows.size > MAX_RENEWED) this.#watchMany();
    this.#handlers.onChange();
  }

  #finishListing() {
    this.#rows = this.#next ?? this.#rows;
    this.#next = null;
    this.#changed = null;
    this.isListed = true;
  }

  /** Stores a record as of atMs on the cluster clock. event is undefined in a listing. */
  #put(rows, record, atMs, event) {
    const old = rows.get(record.key);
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

  /** The session that renews a lease, if it is known. Without renewals, row.session may be outdated. */
  sessionOf(row) {
    const isAttached = row.session !== NO_SESSION && row.endedAt === undefined;
    return isAttached && this.hasRenewals ? this.sessions.get(row.session) : undefined;
  }

  /** The time left on a lease in milliseconds; null if unknown. */
  left(row) {
    if (row.endedAt !== undefined) return 0;
    if (!this.hasRenewals && !row.evicted) return null; // it may have been renewed
    if (this.clock.age === Infinity) return null; // the clock arrives with the end of the listing

    // A missing session has expired, unless it is newer than the latest poll.
    const session = this.sessionOf(row);
    const isSessionMissing = row.session !== NO_SESSION && session === undefined;
    if (isSessionMissing && this.sessions.polledAt < row.seenAt) return null;

    const until = Math.max(row.until, session?.until ?? 0);
    return Math.max(until - this.clock.now(), 0);
  }
}
