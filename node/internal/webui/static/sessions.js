// The local copy of the sessions. Their renewals cannot be watched.
import { get } from './api.js';

/** The polling interval for each page of sessions, and the delay after a denial, which nodes log. */
const READ_MS = 1000;
const DENIED_MS = 60_000;

/** With this fraction of the TTL left, a renewal is overdue: holders renew after a third. */
export const SOON = 1 / 2;

/**
 * Polls all sessions, or that of one key, for as long as it is read. A session is {id, owner,
 * identity, leases, ttl, until, atMs}, as of atMs on the cluster clock. That of a key has only id,
 * until and atMs, and needs no permission for other keys.
 */
export class Sessions {
  /** Why the latest poll failed, or null. */
  error = null;
  /** When the poll that found these sessions began; -Infinity if they are unknown. */
  polledAt = -Infinity;
  #byId = new Map();
  #key;
  #due = 0; // when to poll next; Infinity during a poll

  constructor(key = '') {
    this.#key = key;
  }

  get(id) {
    return this.#read().get(id);
  }

  all() {
    return [...this.#read().values()];
  }

  /** Returns the known sessions, and starts a poll in the background if one is due. */
  #read() {
    if (performance.now() >= this.#due) this.#poll();
    return this.#byId;
  }

  async #poll() {
    this.#due = Infinity;
    const began = performance.now();
    try {
      const pages = await (this.#key === '' ? readAll() : readOfKey(this.#key));
      this.#byId = new Map(pages.flat().map((session) => [session.id, session]));
      this.error = null;
      this.polledAt = began;
      this.#due = performance.now() + pages.length * READ_MS;
    } catch (error) {
      this.#byId = new Map();
      this.error = error;
      this.polledAt = -Infinity;
      this.#due = performance.now() + (error.isFinal ? DENIED_MS : READ_MS);
    }
  }
}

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

async function readOfKey(key) {
  const lease = await get('v1/lease', { key });
  return [[{ id: lease.session, until: lease.lease_until_ms, atMs: lease.now_ms }]];
}
