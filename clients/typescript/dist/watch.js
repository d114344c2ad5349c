import { queryOf } from './client.js';
import { Fields, failure, watchMessage } from './convert.js';
import { LeaseError, UnavailableError } from './errors.js';
import { Limit, onAbort, sleep, unlessAborted } from './limit.js';
import { backoff, requestedPause } from './retry.js';
import { unanswered } from './transport.js';
/** A message comes at least every 5 s: after this time the connection is dead. */
const maxSilenceMs = 12_000;
/** Failures that pass, at this node or another. */
const passing = new Set(['UNAVAILABLE', 'OUTCOME_UNKNOWN', 'EXHAUSTED', 'WATCH_TOO_SLOW', 'WRONG_CLUSTER']);
/** Watches keys, at one node after the other. */
export async function* watch(transport, options) {
    const { signal } = options;
    const path = `/v1/watch${queryOf({ key: options.key, prefix: options.prefix, renewals: options.renewals, sync: options.sync })}`;
    let position = options.after ?? '';
    for (let failures = 0; !signal?.aborted; failures++) {
        const node = transport.endpoints.current;
        const connection = new AbortController();
        let requested = 0;
        try {
            for await (const message of messages(transport, { node, path, position, connection, signal })) {
                failures = 0;
                transport.warnings.served(); // a stream says nothing about the pooled connections
                position = message.reset ? message.position : message.position || position;
                yield message;
            }
        }
        catch (error) {
            if (signal?.aborted) {
                return;
            }
            if (error instanceof LeaseError && !passing.has(error.reason)) {
                throw error;
            }
            requested = error instanceof LeaseError ? requestedPause(error) : 0;
            transport.failed(node, error instanceof LeaseError ? error : unanswered({ operation: 'watch', mutates: false }, node, error));
        }
        finally {
            connection.abort();
        }
        await sleep(Math.max(backoff(failures), requested), signal);
    }
}
/** Reads the messages of one connection. */
async function* messages(transport, c) {
    const forget = onAbort(c.signal, () => c.connection.abort(c.signal?.reason));
    let reader;
    try {
        const headers = c.position === '' ? {} : { 'last-event-id': c.position };
        const { body, verify } = await inTime(c, transport.open(c.node, c.path, headers, c.connection.signal));
        reader = body.getReader();
        const events = new EventParser();
        const listed = new Map();
        for (;;) {
            const { done, value } = await inTime(c, reader.read());
            if (done) {
                throw new UnavailableError(`${c.node} has ended the watch`);
            }
            for (const event of events.add(value)) {
                verify();
                const data = new Fields(JSON.parse(event.data));
                if (event.type === 'failure') {
                    throw failure(data.object('error'));
                }
                yield withAttributes(watchMessage(data), listed);
            }
        }
    }
    finally {
        forget();
        reader?.cancel().catch(() => { }); // which ends the connection if it is still there
    }
}
/** Completes the records of a listing: a lease that is renewed during it is repeated without its attributes. */
function withAttributes(message, listed) {
    for (const record of message.records) {
        const id = `${record.epoch} ${record.key}`;
        if (Object.keys(record.attributes).length > 0) {
            listed.set(id, record.attributes);
        }
        else {
            record.attributes = { ...listed.get(id) };
        }
    }
    if (message.synced) {
        listed.clear();
    }
    return message;
}
/** Ends the connection if it is silent for too long while something is read from it. */
async function inTime(c, reading) {
    const silence = new Limit(maxSilenceMs);
    silence.signal.addEventListener('abort', () => c.connection.abort(silence.signal.reason));
    try {
        return await unlessAborted(reading, c.connection.signal);
    }
    finally {
        silence.end();
    }
}
/** Makes server-sent events of bytes. */
class EventParser {
    #utf8 = new TextDecoder();
    #text = '';
    /** Returns the events that are complete with `bytes`. */
    add(bytes) {
        this.#text += this.#utf8.decode(bytes, { stream: true });
        const blocks = this.#text.split('\n\n');
        this.#text = blocks.pop();
        return blocks.map(parseEvent).filter((event) => event.data !== '');
    }
}
function parseEvent(block) {
    const event = { type: 'message', data: '' };
    for (const line of block.split('\n')) {
        const [, field, value = ''] = /^([^:]*)(?:: ?(.*))?$/s.exec(line);
        if (field === 'data') {
            event.data += value;
        }
        else if (field === 'event') {
            event.type = value;
        }
    }
    return event;
}
