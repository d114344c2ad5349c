// The Transport sends every request through `fetch`, and reports responses to `served`. A "fresh"
// request bypasses the pool, typically because an earlier one is getting no response. A "poll" is
// an acquire that the leader keeps open while the key is held. A Limit is the timeout of a request.

import type { Limit } from './limit.js';
import { builtin, type IncomingMessage } from './node.js';

/** A function compatible with the global `fetch`. */
export type Fetch = (url: string, init: RequestInit) => Promise<Response>;

/**
 * How long an idle connection is kept: less than nodes and common proxies would keep it. After a
 * certificate change, this timeout is also what closes the old pool's connections.
 */
const idleMs = 4000;
/** The minimum time between replacements of the pools. */
const replaceIntervalMs = 5000;
/** A pooled response that takes this long shows a slow but live connection. */
const slowResponseMs = 100;

/**
 * Connections has the client's pools of HTTP connections.
 *
 * A firewall can drop established connections silently. So if a new connection responds while the
 * pooled ones do not, the pools are replaced. Polls and watches, the "long reads", are then ended
 * early. See "Silent connections" in docs/internals/client-retries.md.
 */
export class Connections {
  /** When the pools were last replaced. */
  replacedAt = -Infinity;
  /** When the pool last proved to be slow rather than dead. */
  #slowResponseAt = -Infinity;
  /** The start time of each long read. */
  readonly #longReads = new Map<Limit, number>();
  /**
   * One pool each for node:http and node:https. Dropping a pool leaves its requests open, and its
   * idle connections to expire.
   */
  readonly #pools = new Map<object, { agent: object; secureContext: object | undefined }>();
  readonly #fetch: Fetch | undefined;
  readonly #secureContext: (() => Promise<object>) | undefined;

  constructor(custom: Fetch | undefined, secureContext?: () => Promise<object>) {
    this.#fetch = custom;
    if (!builtin('node:http')) {
      this.#fetch ??= (url, init) => fetch(url, init); // in a browser
    }
    this.#secureContext = secureContext;
  }

  /** Sends a request, on a new connection if `fresh` is set. */
  async fetch(url: string, init: RequestInit, { fresh }: { fresh: boolean }): Promise<Response> {
    if (this.#fetch) {
      // fetch cannot ask for a new connection, only close the one it uses. Browsers ignore the
      // header.
      return this.#fetch(
        url,
        fresh ? { ...init, headers: { ...init.headers, connection: 'close' } } : init,
      );
    }

    const secure = /^https:/i.test(url) || this.#secureContext;
    const http = builtin(secure ? 'node:https' : 'node:http')!;
    const secureContext = await this.#secureContext?.();
    let pool = this.#pools.get(http);
    if (!pool || pool.secureContext !== secureContext) {
      pool = {
        agent: new http.Agent({ secureContext, keepAlive: true, timeout: idleMs }),
        secureContext,
      };
      this.#pools.set(http, pool);
    }
    const agent = fresh ? new http.Agent({ secureContext }) : pool.agent;

    const { method, headers, body, signal } = init;
    const [stream, head] = await new Promise<[ReadableStream, ResponseInit]>((resolve, reject) => {
      const request = http.request(url, { method, headers, signal, agent }, (message) => {
        resolve([bodyStream(message), { status: message.statusCode, headers: message.headers }]);
      });
      request.on('error', (cause) => reject(new TypeError('fetch failed', { cause })));
      request.end(body);
    });
    return new Response(stream, head);
  }

  /**
   * Awaits a poll or a read of a watch, and then ends `limit`, its timeout. Meanwhile, `served()`
   * shortens that timeout if the connection seems dead.
   */
  async longRead<T>(limit: Limit, reading: Promise<T>): Promise<T> {
    this.#longReads.set(limit, performance.now());
    try {
      return await reading;
    } finally {
      this.#longReads.delete(limit);
      limit.end();
    }
  }

  /**
   * Records a response. If it shows that older connections are dead, their long reads end after
   * `graceMs`.
   */
  served({ began, fresh, graceMs }: { began: number; fresh: boolean; graceMs: number }): void {
    const now = performance.now();
    if (!fresh && now - began >= slowResponseMs) {
      this.#slowResponseAt = now;
    }
    // If a new connection has responded, and no slow pooled one has meanwhile, assume that the
    // pooled connections are dead.
    if (fresh && this.#slowResponseAt < began) {
      const untilReplacementMs = this.replacedAt + replaceIntervalMs - now;
      if (untilReplacementMs <= 0) {
        this.replacedAt = now;
        this.#pools.clear();
      }
      // Make older long reads reconnect. If the pools cannot be replaced yet, schedule that for
      // when they can: no later fresh request may come along to do it.
      for (const [limit, started] of this.#longReads) {
        if (started < began) {
          limit.shorten(Math.max(graceMs, untilReplacementMs));
        }
      }
    }
  }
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
