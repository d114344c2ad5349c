import type { Limit } from './limit.js';
import { builtin } from './node.js';

/** A function compatible with the global `fetch`. */
export type Fetch = (url: string, init: RequestInit) => Promise<Response>;

/** Shorter than the idle timeouts of nodes and common proxies. It also retires connections with old certificates. */
const idleMs = 4000;
const replaceIntervalMs = 5000;
const slowResponseMs = 100;

/**
 * Connections replaces all connections when a new one responds while the pooled ones are silent. See
 * "Silent connections" in docs/reference/write-a-client.md.
 */
export class Connections {
  replacedAt = -Infinity;
  /** When the pool last proved to be slow rather than dead. */
  #slowResponseAt = -Infinity;
  /** The start time of each long read. */
  readonly #longReads = new Map<Limit, number>();
  /** By module. Dropping a pool leaves its requests open, and its idle connections to expire. */
  readonly #pools = new Map<object, { agent: object; secureContext: object | undefined }>();
  readonly #fetch: Fetch | undefined;
  readonly #secureContext: (() => Promise<object>) | undefined;

  constructor(custom: Fetch | undefined, secureContext?: () => Promise<object>) {
    this.#fetch = custom ?? (builtin('node:http') ? undefined : (url, init) => fetch(url, init));
    this.#secureContext = secureContext;
  }

  /** Sends a request, on a new connection if `fresh` is set. */
  async fetch(url: string, init: RequestInit, { fresh }: { fresh: boolean }): Promise<Response> {
    if (this.#fetch) {
      // fetch cannot ask for a new connection, only close the one it uses. Browsers ignore the header.
      return this.#fetch(
        url,
        fresh ? { ...init, headers: { ...init.headers, connection: 'close' } } : init,
      );
    }
    const http = builtin(/^https:/i.test(url) || this.#secureContext ? 'node:https' : 'node:http')!;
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
      http
        .request(url, { method, headers, signal, agent }, (message) => {
          const chunks = message[Symbol.asyncIterator]();
          resolve([
            new ReadableStream({
              pull: (controller) =>
                chunks
                  .next()
                  .then(({ done, value }) =>
                    done ? controller.close() : controller.enqueue(value),
                  ),
              cancel: () => {
                message.destroy();
              },
            }),
            { status: message.statusCode, headers: message.headers },
          ]);
        })
        .on('error', (cause) => reject(new TypeError('fetch failed', { cause })))
        .end(body);
    });
    return new Response(stream, head);
  }

  /** Awaits a poll or a read of a watch, and ends its limit. Replacing the connections shortens the limit. */
  async longRead<T>(limit: Limit, reading: Promise<T>): Promise<T> {
    this.#longReads.set(limit, performance.now());
    try {
      return await reading;
    } finally {
      this.#longReads.delete(limit);
      limit.end();
    }
  }

  /** Records a response. If it shows that older connections are dead, their long reads end after `graceMs`. */
  served({ began, fresh, graceMs }: { began: number; fresh: boolean; graceMs: number }): void {
    const now = performance.now();
    if (!fresh && now - began >= slowResponseMs) {
      this.#slowResponseAt = now;
    }
    if (fresh && this.#slowResponseAt < began) {
      const dueMs = this.replacedAt + replaceIntervalMs - now;
      if (dueMs <= 0) {
        this.replacedAt = now;
        this.#pools.clear();
      }
      // Even if a replacement is not due: there may be no later hedge.
      this.#longReads.forEach(
        (started, limit) => started < began && limit.shorten(Math.max(graceMs, dueMs)),
      );
    }
  }
}
