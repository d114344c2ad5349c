// The browser's copy of the leases, from which the views are drawn.
import { reportIfDenied } from './api.js';
import { ClusterClock } from './clock.js';
import { LeaseRows, NO_SESSION } from './leaserows.js';
import { PagedListing } from './pagedlisting.js';
import { Sessions } from './sessions.js';
import { TtlFinder } from './ttls.js';
import { Watch } from './watch.js';
import { WORKING, failedWith } from './watchstate.js';

/** With more leases than this, renewals are not watched: they would be most of the traffic. */
const LARGE_MODE_LEASES = 20_000;

/** How long an ended lease stays in the list, so that a handoff is visible. */
const LINGER_MS = 5000;

/**
 * A live copy of the leases under a prefix, or of one key. Each lease is a row of LeaseRows.
 * withFree includes the keys that nobody holds.
 *
 * A watch, which is a stream of messages from the node, keeps the copy current. It begins with a
 * "listing" of the existing leases, from a message with `reset` to one with `synced`. After that,
 * it sends an event for each change. If it has missed events, it sends a new listing.
 *
 * With more than LARGE_MODE_LEASES leases, the class switches to "large mode". Its watch then has
 * neither renewals nor a listing. The listing comes from ordinary paged requests instead.
 *
 * The class calls handlers.onChange() after any change, and handlers.onEvents(events) for new
 * events. It adds the key's previous owner to each event, as `before`.
 */
export class Leases {
  /** The cluster clock, on which leases expire. The watch's messages set it. */
  clock = new ClusterClock();
  /** Whether the first listing is complete. */
  isListed = false;
  /** The number of complete listings. */
  listings = 0;
  /** In large mode, renewals are not seen, so a lease counts as held until an event ends it. */
  isLargeMode = false;
  /** Whether the watch works, or why not. */
  watchState = WORKING;
  /** How far the watch has got in the cluster's log. */
  position = '';
  /** The sessions, which are polled, because their renewals cause no events. */
  sessions;
  ttls = new TtlFinder(() => this.#handlers.onChange());
  #rows = new LeaseRows();
  #newRows = null; // collects a new listing, which replaces #rows when it is complete
  #pagedListing = null; // in progress, in large mode
  #prefix;
  #watch;
  #handlers;

  constructor({ prefix = '', key = '', withFree }, handlers) {
    this.#handlers = handlers;
    this.#prefix = prefix;
    this.sessions = new Sessions(key);
    this.withFree = withFree;
    this.#watch = new Watch(
      { prefix, key, sync: true, renewals: true, held_only: !withFree },
      {
        onMessage: (message, isCurrent) => this.#applyMessage(message, isCurrent),
        onInterrupted: (state) => this.#interrupt(state),
      },
    );
  }

  /** Whether the copy has reached its limit on rows, and so may lack some leases. */
  get isFull() {
    return this.#rows.isFull;
  }

  /** Whether the node has rejected the first listing, so that there is nothing to wait for. */
  get isRejected() {
    return !this.isListed && Boolean(this.watchState.error?.isFinal);
  }

  get(key) {
    return this.#rows.get(key);
  }

  close() {
    this.ttls.cancel();
    this.#stopReadingPages();
    this.#watch.close();
  }

  /**
   * Replaces the watch with one that omits renewals, and lists the leases by paged requests. A
   * watch's own listing would repeat every lease that is renewed while it runs.
   *
   * The first page is read only after the new watch's first message, so that no change is missed.
   */
  #switchToLargeMode() {
    this.close();
    this.isLargeMode = true;
    this.#newRows = new LeaseRows();
    let isFirstMessage = true;
    this.#watch = new Watch(
      { prefix: this.#prefix },
      {
        onMessage: (message, isCurrent) => {
          if (isFirstMessage) this.#readPages();
          isFirstMessage = false;
          this.#applyMessage(message, isCurrent);
        },
        onInterrupted: (state) => {
          this.#interrupt(state);
          // The node no longer has the events that were missed, so list the leases again.
          if (state.error?.reason === 'COMPACTED') this.#switchToLargeMode();
        },
      },
    );
  }

  #readPages() {
    this.#pagedListing = new PagedListing(this.#newRows);
    this.#pagedListing.read(
      { prefix: this.#prefix, held_only: !this.withFree },
      {
        onError: (error) => this.#interrupt(failedWith(error)),
        onComplete: () => {
          this.#finishListing();
          this.#handlers.onChange();
        },
      },
    );
  }

  #stopReadingPages() {
    this.#pagedListing?.cancel();
    this.#pagedListing = null;
  }

  #interrupt(state) {
    this.watchState = state;
    if (this.isListed || this.#rows.size > 0) reportIfDenied(state.error);
    this.#handlers.onChange();
  }

  /**
   * Applies a message of the watch. isCurrent is false while the watch replays missed events, whose
   * times must not set the clock.
   */
  #applyMessage(message, isCurrent) {
    this.#updateRows(message);
    if (message.position !== '') this.position = message.position;
    if (isCurrent && message.now_ms > 0) {
      // During a new listing, the visible rows are as old as they were.
      if (!this.isListed || this.#newRows === null) this.clock.set(message.now_ms);
      this.watchState = WORKING;
    }
    if (message.events.length > 0) this.#handlers.onEvents(message.events);
    if (!this.isLargeMode && this.#latestRows.size > LARGE_MODE_LEASES) this.#switchToLargeMode();
    this.#handlers.onChange();
  }

  /** The rows to which changes apply: those of the listing in progress, if there is one. */
  get #latestRows() {
    return this.#newRows ?? this.#rows;
  }

  #updateRows(message) {
    // A reset begins a new listing. The old rows stay visible until that is complete.
    if (message.reset && this.isListed) this.#newRows = new LeaseRows();
    if (message.reset && !this.isListed) this.#rows = new LeaseRows(); // the first was interrupted
    const rows = this.#latestRows;
    for (const record of message.records) rows.putListed(record);
    for (const event of message.events) {
      this.#pagedListing?.skip(event.record.key); // a page may be older than this event
      event.before = rows.get(event.record.key)?.owner;
      rows.applyEvent(event);
    }
    if (message.synced) {
      rows.markExpired(message.now_ms);
      this.#finishListing();
    }
  }

  #finishListing() {
    this.#rows = this.#latestRows;
    this.#newRows = null;
    this.#stopReadingPages();
    this.isListed = true;
    this.listings++;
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
   * The session that renews a lease, or undefined if it is not known. In large mode it is never
   * known: a lease joins its session by a renewal, and renewals are not watched.
   */
  sessionOf(row) {
    const isAttached = row.session !== NO_SESSION && row.endedAt === undefined;
    return isAttached && !this.isLargeMode ? this.sessions.get(row.session) : undefined;
  }

  /** The time left on a lease in milliseconds; null if unknown. */
  left(row) {
    if (row.endedAt !== undefined) return 0;
    if (this.isLargeMode && !row.evicted) return null; // it may have been renewed unseen
    if (this.clock.age === Infinity) return null; // the clock arrives with the end of the listing

    // If the latest poll of the sessions lacks the row's session, that session has either expired,
    // or is newer than the poll.
    const session = this.sessionOf(row);
    const isSessionMissing = row.session !== NO_SESSION && session === undefined;
    const mayBeNewSession = this.sessions.polledAt < row.seenAt;
    if (isSessionMissing && mayBeNewSession) return null;

    // A session extends its leases without events, so the later of the two expiries counts.
    const until = Math.max(row.until, session?.until ?? 0);
    return Math.max(until - this.clock.now(), 0);
  }
}
