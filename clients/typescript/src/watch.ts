// Implements Client.watch, which reads server-sent events from one node at a time. Messages carry a
// "position", from which the watch resumes after it reconnects. A "listing" is the current state of
// the held keys, and begins with a message that has `reset` set.

import { Fields, failure, queryOf, watchMessage } from './convert.js';
import { LeaseError, UnavailableError } from './errors.js';
import { Limit, onAbort, sleep, unlessAborted } from './limit.js';
import { Listing } from './listing.js';
import { realTime } from './realtime.js';
import { requestedDelay } from './retry.js';
import type { Transport } from './transport.js';
import type { WatchMessage, WatchOptions } from './types.js';
import { noResponseError } from './unanswered.js';

/** Nodes send a message at least this often. */
const overdueMs = 5000;
/** A watch gives up on a connection that is silent for this long. withProbe() can shorten it. */
const maxSilenceMs = 12_000;

/** Errors after which a watch reconnects. */
const transient = new Set([
  'UNAVAILABLE',
  'OUTCOME_UNKNOWN',
  'EXHAUSTED',
  'WATCH_TOO_SLOW',
  'WRONG_CLUSTER',
]);

/** Watches keys, failing over between nodes. */
export async function* watch(
  transport: Transport,
  options: WatchOptions,
): AsyncGenerator<WatchMessage, void> {
  const { key, prefix, renewals, sync, signal } = options;
  const path = `/v1/watch${queryOf({ key, prefix, renewals, sync, held_only: sync })}`;
  let position = options.after ?? '';
  for (let paid = false; !signal?.aborted; paid = true) {
    const node = transport.endpoints.current;
    const controller = new AbortController();
    let requestedDelayMs = 0;
    try {
      const stream = messages(transport, { node, path, position, paid, controller, signal });
      for await (const message of stream) {
        if (paid) {
          paid = false;
          transport.budget.earn(undefined, { paid: true });
        }
        transport.upkeep.stayConnected = true;
        transport.upkeep.used();
        // Only end the outage warning. transport.served() would also mark the endpoint as healthy,
        // but the connections that other calls use may be dead while this stream works.
        transport.warnings.served();
        // A reset may have an empty position. Store that too: the old one is no longer valid.
        if (message.reset || message.position) {
          position = message.position;
        }
        yield message;
      }
    } catch (error) {
      if (signal?.aborted) {
        return;
      }
      if (!(error instanceof LeaseError)) {
        const request = { operation: 'watch', mutates: false };
        transport.failed(node, noResponseError(request, node, error));
      } else if (transient.has(error.reason)) {
        requestedDelayMs = requestedDelay(error);
        transport.failed(node, error);
      } else {
        throw error;
      }
    } finally {
      controller.abort();
    }
    await sleep(requestedDelayMs, signal);
    await transport.budget.take(signal);
  }
}

interface Connection {
  node: string;
  path: string;
  position: string;
  /** It resumes the watch, and has taken a token. */
  paid: boolean;
  /** Ends this connection. */
  controller: AbortController;
  /** The caller's signal, which ends the whole watch. */
  signal: AbortSignal | undefined;
}

/** Reads the messages of one connection. */
async function* messages(transport: Transport, c: Connection): AsyncGenerator<WatchMessage, void> {
  const unsubscribe = onAbort(c.signal, () => c.controller.abort(c.signal?.reason));
  let reader: ReadableStreamDefaultReader<Uint8Array> | undefined;
  try {
    const headers: Record<string, string> =
      c.position === '' ? {} : { 'last-event-id': c.position };
    const opening = transport.open(c.node, c, headers, c.controller.signal);
    const { body, verify } = await withIdleTimeout(transport, c, opening);

    reader = body.getReader();
    const events = new EventParser();
    const listing = new Listing();
    for (;;) {
      const reading = withIdleTimeout(transport, c, reader.read());
      const { done, value } = await withProbe(transport, c.node, reading);
      if (done) {
        throw new UnavailableError(`${c.node} closed the watch`);
      }
      for (const event of events.add(value)) {
        verify();
        const data = new Fields(JSON.parse(event.data));
        if (event.type === 'failure') {
          throw failure(data.object('error'));
        }
        const message = watchMessage(data);
        listing.collect(message);
        yield message;
      }
    }
  } finally {
    unsubscribe();
    reader?.cancel().catch(() => {}); // closes the connection if it is still open
  }
}

/** Aborts the connection if a read takes too long. */
function withIdleTimeout<T>(
  { connections }: Transport,
  c: Connection,
  reading: Promise<T>,
): Promise<T> {
  const silence = new Limit(maxSilenceMs);
  silence.signal.addEventListener('abort', () => c.controller.abort(silence.signal.reason));
  return connections.longRead(silence, unlessAborted(reading, c.controller.signal));
}

/**
 * Awaits a read. If it is overdue, sends a probe: a request on a new connection. A response to that
 * suggests that the old connection is dead, and the transport shortens its idle timeout.
 */
async function withProbe<T>(transport: Transport, node: string, reading: Promise<T>): Promise<T> {
  let probe: AbortController | undefined;
  const overdue = realTime.setTimeout(() => {
    probe = new AbortController();
    void transport.probe(node, probe.signal);
  }, overdueMs);
  try {
    return await reading;
  } finally {
    realTime.clearTimeout(overdue);
    probe?.abort();
  }
}

/** Parses a stream of server-sent events. */
class EventParser {
  readonly #utf8 = new TextDecoder();
  #text = '';

  /** Appends `bytes` and returns the completed events. */
  add(bytes: Uint8Array): { type: string; data: string }[] {
    this.#text += this.#utf8.decode(bytes, { stream: true });
    const blocks = this.#text.split('\n\n');
    this.#text = blocks.pop()!;
    return blocks.map(parseEvent).filter((event) => event.data !== '');
  }
}

function parseEvent(block: string): { type: string; data: string } {
  const event = { type: 'message', data: '' };
  for (const line of block.split('\n')) {
    // A line is "field: value". The space and the value are optional.
    const [, field, value = ''] = /^([^:]*)(?:: ?(.*))?$/s.exec(line)!;
    if (field === 'data') {
      event.data += value;
    } else if (field === 'event') {
      event.type = value;
    }
  }
  return event;
}
