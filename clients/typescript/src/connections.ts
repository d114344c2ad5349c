import type { Certificates } from './credentials.js';
import { configureTimer, type Limit } from './limit.js';
import { sharedLookup } from './lookup.js';
import { builtin, type IncomingMessage, type Socket } from './node.js';
import { pools, replaceIntervalMs, sharedPool, type Pool } from './pool.js';
import { realTime } from './realtime.js';

/** A function compatible with the global `fetch`. */
export type Fetch = (url: string, init: RequestInit) => Promise<Response>;

/** An unfinished TCP handshake keeps Node.js running, so a background request limits it. */
const backgroundConnectMs = 2000;
/** A pooled response that takes this long shows a slow but live connection. */
const slowResponseMs = 100;
/** Half of the connections that a node allows to one address by default. */
const manyLongReads = 1000;

/**
 * Connections sends a client's requests through the pools of the process, and replaces the
 * connections of those pools if they go silent.
 *
 * A firewall can drop established connections without telling either side. For example:
 *
 * 1. A request on a pooled connection gets no response.
 * 2. The Transport repeats it as a "fresh" request, which `fetch` sends on a new connection.
 * 3. That request gets a response, which the Transport reports to `served`.
 * 4. `served` concludes that the pooled connections are dead, and replaces the pools.
 *
 * A "long read" is a request that is normally silent for a while: a watch, or an acquire that waits
 * for a held key. It would be slow to notice a dead connection, so step 4 also shortens its
 * timeout.
 */
export class Connections {
  /** When this client last replaced its pools. */
  replacedAt = -Infinity;
  /** The open DNS lookups of background requests. Each keeps Node.js running until it ends. */
  backgroundLookups = 0;
  /** Is told the number of long reads while they have many connections. */
  onManyLongReads: ((count: number) => void) | undefined;
  /** Reports whether the client knows several hosts, so that a slow lookup has alternatives. */
  hasSeveralHosts = (): boolean => false;
  /** When a pooled connection last delivered a slow response, and so proved to be alive. */
  #slowResponseAt = -Infinity;
  /** The start time of each long read in progress, by its timeout. */
  readonly #longReads = new Map<Limit, number>();
  /** The names of the pools that this client uses. It replaces no others. */
  readonly #poolNames = new Set<string>();
  /** Names this client in the pools, without keeping it in memory. */
  readonly #id = Symbol();
  /** Used instead of the pools if the user has passed a `fetch`, or if this is not Node.js. */
  readonly #fetch: Fetch | undefined;
  readonly #loadCertificates: (() => Promise<Certificates>) | undefined;
  /** Those of the latest request. */
  #certificates: Certificates | undefined;

  constructor(custom: Fetch | undefined, loadCertificates?: () => Promise<Certificates>) {
    this.#fetch = custom;
    if (!builtin('node:http')) {
      this.#fetch ??= (url, init) => fetch(url, init); // in a browser
    }
    this.#loadCertificates = loadCertificates;
  }

  /** Whether the client controls its connections. */
  get pooled(): boolean {
    return !this.#fetch;
  }

  /**
   * Returns a pool for the origin of `url` and the client's certificates. There are two, because a
   * connection carries one request at a time: no other request can take that of a renewal.
   */
  pool(url: string, { renewal }: { renewal: boolean }): Pool {
    const name = `${new URL(url).origin} ${renewal} ${this.#certificates?.digest}`;
    this.#poolNames.add(name);
    return sharedPool(name);
  }

  /**
   * Returns how many connections the process should keep to `node`: one for the renewals of each
   * client that `holds` leases, and for other requests enough for two polls and a watch.
   */
  wanted(node: string, { renewal, holds }: { renewal: boolean; holds: boolean }): number {
    const pool = this.pool(node, { renewal });
    return renewal
      ? Math.max(1, pool.claim(this.#id, holds ? 1 : 0))
      : Math.min(3, 1 + pool.claim(this.#id, this.#longReads.size));
  }

  /** Returns how many pooled connections to `node` are open, whether idle or in use. */
  count(node: string, kind: { renewal: boolean }): number {
    return this.pool(node, kind).size;
  }

  /**
   * Sends a request, on a new connection if `fresh` is set. With `background`, the request does not
   * keep the process alive.
   */
  async fetch(
    url: string,
    init: RequestInit,
    { renewal = false, fresh = false, background = false },
  ): Promise<Response> {
    if (this.#fetch) {
      // The fetch API cannot ask for a new connection. It can only close the connection after use,
      // so that the next request does not get it. Browsers ignore the header.
      return this.#fetch(
        url,
        fresh ? { ...init, headers: { ...init.headers, connection: 'close' } } : init,
      );
    }

    const secure = /^https:/i.test(url) || this.#loadCertificates;
    const http = builtin(secure ? 'node:https' : 'node:http')!;
    this.#useCertificates(await this.#loadCertificates?.());
    const secureContext = this.#certificates?.secureContext;
    const pool = this.pool(url, { renewal });
    const agent = fresh ? new http.Agent({ secureContext }) : pool.agent(http, secureContext);

    const { method, headers, body, signal } = init;
    const lookup = background ? this.#lookUpInBackground : this.#lookUp;
    const [stream, head] = await new Promise<[ReadableStream, ResponseInit]>((resolve, reject) => {
      const request = http.request(url, { method, headers, signal, agent, lookup }, (message) => {
        resolve([bodyStream(message), { status: message.statusCode, headers: message.headers }]);
      });
      request.on('error', (cause) => reject(new TypeError('fetch failed', { cause })));
      if (background) {
        request.on('socket', runInBackground);
      }
      request.end(body);
    });
    return new Response(stream, head);
  }

  /** With one host, a second lookup is the only way around a query that was lost. */
  readonly #lookUp: typeof sharedLookup = (...query) =>
    this.hasSeveralHosts() ? sharedLookup(...query) : builtin('node:dns')!.lookup(...query);

  readonly #lookUpInBackground = (
    host: string,
    options: object,
    done: (...result: unknown[]) => void,
  ): void => {
    this.backgroundLookups++;
    this.#lookUp(host, options, (...result) => {
      this.backgroundLookups--;
      done(...result);
    });
  };

  /** After a rotation, closes the connections that have the previous certificates. */
  #useCertificates(certificates: Certificates | undefined): void {
    if (certificates?.digest !== this.#certificates?.digest) {
      this.#poolNames.forEach((name) => pools.get(name)?.retire());
      this.#poolNames.clear();
      this.#certificates = certificates;
    }
  }

  /**
   * Awaits a long read, and then stops the timer of `limit`, its timeout. Meanwhile, `served` can
   * shorten that timeout.
   */
  async longRead<T>(limit: Limit, reading: Promise<T>): Promise<T> {
    this.#longReads.set(limit, realTime.now());
    if (this.pooled && this.#longReads.size >= manyLongReads) {
      this.onManyLongReads?.(this.#longReads.size);
    }
    try {
      return await reading;
    } finally {
      this.#longReads.delete(limit);
      limit.end();
    }
  }

  /**
   * Records the response to a request that was sent at `began`. If that shows the pooled
   * connections to be dead, the long reads from before `began` time out after `graceMs`.
   */
  served({ began, fresh, graceMs }: { began: number; fresh: boolean; graceMs: number }): void {
    const now = realTime.now();
    if (!fresh && now - began >= slowResponseMs) {
      this.#slowResponseAt = now;
    }
    // If a slow pooled response has arrived during the fresh request, the pool is slow, not dead.
    const poolSeemsDead = fresh && this.#slowResponseAt < began;
    if (!poolSeemsDead) {
      return;
    }

    const untilReplacementMs = this.replacedAt + replaceIntervalMs - now;
    if (untilReplacementMs <= 0) {
      this.replacedAt = now;
      this.#poolNames.forEach((name) => pools.get(name)?.replace(now));
    }
    // If it is too soon to replace the pools, the long reads time out when that becomes possible.
    // There may be no later fresh request that would end them.
    this.#shortenLongReads({ startedBefore: began, toMs: Math.max(graceMs, untilReplacementMs) });
  }

  #shortenLongReads({ startedBefore, toMs }: { startedBefore: number; toMs: number }): void {
    for (const [limit, started] of this.#longReads) {
      if (started < startedBefore) {
        limit.shorten(toMs);
      }
    }
  }
}

function runInBackground(socket: Socket): void {
  socket.unref(); // until the pool uses it for another request
  const timer = realTime.setTimeout(
    () => socket.connecting && socket.destroy(),
    backgroundConnectMs,
  );
  configureTimer(timer, { keepAlive: false });
}

/** Converts the body of a Node.js response to the kind of stream that `fetch` returns. */
function bodyStream(message: IncomingMessage): ReadableStream {
  const chunks = message[Symbol.asyncIterator]();
  return new ReadableStream({
    async pull(controller) {
      const { done, value } = await chunks.next();
      if (done) {
        controller.close();
      } else {
        controller.enqueue(value);
      }
    },
    cancel() {
      message.destroy();
    },
  });
}
