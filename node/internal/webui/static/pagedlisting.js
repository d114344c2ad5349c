import { get } from './api.js';

/** The backoff after a failed page request. */
const RETRY_MS = 2000;

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** Reads leases into LeaseRows, page by page, while a watch applies events to the same rows. */
export class PagedListing {
  #rows;
  #keysWithEvents = new Set();
  #isCanceled = false;

  constructor(rows) {
    this.#rows = rows;
  }

  /** Protects the row of a key that has had an event from the pages, which may be older. */
  skip(key) {
    this.#keysWithEvents.add(key);
  }

  cancel() {
    this.#isCanceled = true;
  }

  /** Reads all pages, and then calls onComplete(). After onError(error), it retries the page. */
  async read(filter, { onError, onComplete }) {
    let token = '';
    while (!this.#isCanceled) {
      let page;
      try {
        page = await get('v1/leases', { ...filter, page_size: 1000, page_token: token });
      } catch (error) {
        onError(error);
        await sleep(RETRY_MS);
        continue;
      }
      if (this.#isCanceled) return;

      this.#store(page);
      token = page.next_page_token;
      if (token === '' || this.#rows.isFull) {
        onComplete();
        return;
      }
    }
  }

  #store(page) {
    for (const lease of page.leases) {
      if (this.#keysWithEvents.has(lease.key)) continue;
      this.#rows.putListed(lease);
      if (lease.remaining_ms === 0) this.#rows.markListedAsOver(lease.key);
    }
  }
}
