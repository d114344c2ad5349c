// The browser's copy of the sessions. Renewing a session causes no event, so they have to be
// polled.
import { access, get, reportIfDenied } from './api.js';
import { ClusterClock, STALE_MS } from './clock.js';
import { DENIED_MS } from './polled.js';

/**
 * The time between polls, for each page of sessions: with three pages, a poll is due every 3 s.
 */
const READ_MS = 1000;

/** Holders renew after a third of the TTL. With only this share left, a renewal is overdue. */
export const OVERDUE_SHARE = 1 / 2;

/**
 * Has all sessions or, given a key, only the session of that key's lease. There is no timer: get()
 * and all() start a poll when one is due, so polling stops when nothing displays the sessions.
 *
 * A session is {id, owner, identity, leases, ttl, until, atMs}. until is its expiry, and atMs the
 * time of the poll, both on the cluster clock.
 */
export class Sessions {
  /** Why the latest poll failed, or null. */
  error = null;
  /** When the poll that found these sessions began; -Infinity if they are unknown. */
  polledAt = -Infinity;
  #byId = new Map();
  #clock = new ClusterClock();
  #maxAgeMs = Infinity;
  #key;
  #hasRead = false; // whether a poll has ever succeeded
  #nextPollAt = 0; // when to poll next; Infinity during a poll
  #attemptedAt = 0;

  constructor(key = '') {
    this.#key = key;
  }

  get(id) {
    return this.#read().get(id);
  }

  all() {
    return [...this.#read().values()];
  }

  /** Returns the sessions unless they are stale, and starts a poll if one is due. */
  #read() {
    if (this.#maxAgeMs < Infinity && this.#clock.age > this.#maxAgeMs) this.#forget();
    const hasAccessChanged = access.changedAt > this.#attemptedAt && this.#nextPollAt < Infinity;
    if (performance.now() >= this.#nextPollAt || hasAccessChanged) this.#poll();
    return this.#byId;
  }

  #forget() {
    this.#byId = new Map();
    this.polledAt = -Infinity;
    this.#maxAgeMs = Infinity;
  }

  async #poll() {
    this.#nextPollAt = Infinity;
    const began = performance.now();
    this.#attemptedAt = began;
    try {
      const pages = await (this.#key === '' ? readAll() : readOfKey(this.#key));
      this.#byId = new Map(pages.flat().map((session) => [session.id, session]));
      this.error = null;
      this.#hasRead = true;
      this.polledAt = began;
      this.#clock.set(0);
      this.#maxAgeMs = STALE_MS + pages.length * READ_MS;
      this.#nextPollAt = performance.now() + pages.length * READ_MS;
    } catch (error) {
      this.#forget();
      this.error = error;
      if (this.#hasRead) reportIfDenied(error);
      this.#nextPollAt = performance.now() + (error.isFinal ? DENIED_MS : READ_MS);
    }
  }
}

/** Returns all sessions, as an array of pages. The cursor '0' marks both the start and the end. */
async function readAll() {
  const pages = [];
  let after = '0';
  do {
    const page = await get('v1/sessions', { after, page_size: 1000 });
    pages.push(
      page.sessions.map((s) => ({
        id: s.session,
        owner: s.owner,
        identity: s.identity,
        leases: Number(s.leases),
        ttl: s.ttl_ms,
        until: s.until_ms,
        atMs: page.now_ms,
      })),
    );
    after = page.next;
  } while (after !== '0');
  return pages;
}

/**
 * Returns one page with the session of a key, which has only id, until and atMs. It reads the
 * lease, because listing sessions needs the permission to read all keys.
 */
async function readOfKey(key) {
  const lease = await get('v1/lease', { key });
  return [[{ id: lease.session, until: lease.lease_until_ms, atMs: lease.now_ms }]];
}
