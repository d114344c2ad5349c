import { isBulk } from './batch.js';
import { call, keepUnknown, pacedCall } from './call.js';
import { checkAttributes, checkClusterId, checkEpoch, checkKey, checkMs, checkNames, checkOwner, checkTTL, checkText, checkTimeout, maxTTLMs } from './check.js';
import { systemClock } from './clock.js';
import * as convert from './convert.js';
import { InvalidError, LeaseError } from './errors.js';
import { Identity } from './identity.js';
import { Limit } from './limit.js';
import { Transport } from './transport.js';
import { Wait } from './wait.js';
import { watch } from './watch.js';
const callOptions = ['signal', 'timeoutMs'];
const leaseName = ['key', 'owner', 'epoch'];
/**
 * A client of a cluster. Each call is retried and hedged across the nodes until it is served, or its
 * time is over. The error says which: "UNAVAILABLE" if it was certainly not done, and
 * "OUTCOME_UNKNOWN" if it may have been.
 *
 * An answer is no right to act for longer than it says. To own keys, use a Holder.
 */
export class Client {
    /** Measures `sentAt` of the answers. */
    clock;
    #transport;
    #timeoutMs;
    /** Takes the addresses of nodes, in any order: `http://10.0.0.1:7401`. It does not connect. */
    constructor(endpoints, options = {}) {
        checkNames(options, ['clusterId', 'onClusterError', 'onWarning', 'timeoutMs', 'token', 'fetch', 'clock']);
        const { token = '', clusterId, onClusterError = () => { } } = options;
        this.#timeoutMs = checkTimeout('timeoutMs', options.timeoutMs ?? 10_000);
        this.clock = options.clock ?? systemClock();
        this.#transport = new Transport(endpoints, {
            identity: new Identity(clusterId === undefined ? '' : checkClusterId(clusterId)),
            onClusterError,
            onWarning: options.onWarning,
            clock: this.clock,
            fetch: options.fetch ?? ((url, init) => fetch(url, init)),
            token: typeof token === 'string' ? () => token : token,
        });
    }
    /** The ID of the pinned cluster; empty until it is known. It changes only when the client follows a restore. */
    get clusterId() { return this.#transport.identity.id; }
    /**
     * Is aborted with a {@link RolledBackError} when the client detects a rollback. Once the client has
     * followed a restore, this is a new signal.
     */
    get rolledBack() { return this.#transport.identity.rolledBack; }
    /** @internal */
    get warnings() { return this.#transport.warnings; }
    /** Acquires a key. If it is held, throws a {@link HeldError}, or waits in line with `waitMs`. */
    async acquire(options) {
        checkNames(options, ['key', 'owner', 'ttlMs', 'atLeastMs', 'retryExhausted', 'requestId', 'attributes', 'waitMs', 'onWaiting', ...callOptions]);
        const { requestId, ttlMs, atLeastMs = 0, attributes = {}, waitMs = 0, onWaiting = () => { }, signal } = options;
        const body = {
            key: checkKey(options.key), owner: checkOwner(options.owner), ttl_ms: Math.max(checkTTL(ttlMs), checkMs('atLeastMs', atLeastMs, 0, maxTTLMs)),
            request_id: requestId === undefined ? newRequestId() : checkText('requestId', requestId, 64), attributes: checkAttributes(attributes),
        };
        const request = { ...this.#change('acquire', body), read: convert.answer };
        // An attempt that was granted, and whose lease is over before anybody knew of it, is made again.
        const renew = () => {
            if (requestId === undefined) {
                body.request_id = newRequestId();
            }
            return requestId === undefined;
        };
        if (checkTimeout('waitMs', waitMs) > 0) {
            const granted = await new Wait(this.#transport, request, { ttlMs, waitMs, onWaiting, signal, renew }).run();
            if (granted) {
                return granted;
            }
        }
        return this.#call(request, options, renew, options.retryExhausted && waitMs === 0 ? pacedCall : call);
    }
    /** Renews a lease: it then lasts `ttlMs` from now. */
    renew(options) {
        return this.#checked(() => {
            checkNames(options, [...leaseName, 'ttlMs', ...callOptions]);
            return this.#call({ ...this.#change('renew', renewal(options)), read: convert.answer }, options);
        });
    }
    /** Renews up to 1000 leases in one request. There is an answer or an error for each, in order. */
    renewBatch(renewals, options = {}) {
        return this.#checked(() => {
            checkNames(options, [...callOptions, 'onDelay']);
            const all = checkBatch('renewals', renewals).map((one) => {
                checkNames(one, [...leaseName, 'ttlMs']);
                return renewal(one);
            });
            return this.#batch('renew', { body: { renewals: all }, probe: isBulk(all.length) ? { renewals: all.slice(0, 1) } : undefined }, all.length, options);
        });
    }
    /**
     * Ends a lease, so that others need not wait for its end. Only for the owner itself, once it has
     * stopped. With `to`, the key goes to that owner if it waits, and else nothing is done.
     */
    release(options) {
        return this.#checked(() => {
            checkNames(options, [...leaseName, 'to', ...callOptions]);
            const to = options.to === undefined ? {} : { to: checkOwner(options.to) };
            return this.#call({ ...this.#change('release', { ...name(options), ...to }), read: convert.answer }, options);
        });
    }
    /** Ends up to 1000 leases in one request. */
    releaseBatch(releases, options = {}) {
        return this.#checked(() => {
            checkNames(options, callOptions);
            const all = checkBatch('releases', releases).map((one) => {
                checkNames(one, leaseName);
                return name(one);
            });
            return this.#batch('release', { body: { releases: all } }, all.length, options);
        });
    }
    /** Declares the state of a key erased that was written up to this epoch. It cannot be undone. */
    forget(options) {
        return this.#checked(() => {
            checkNames(options, [...leaseName, ...callOptions]);
            return this.#call({ ...this.#change('forget', name(options)), read: convert.answer }, options);
        });
    }
    /** Reads a key. One that was never granted has epoch 0n. */
    get(key, options = {}) {
        return this.#checked(() => {
            checkNames(options, callOptions);
            return this.#read('get', '/v1/lease', { key: checkKey(key) }, options, convert.answer);
        });
    }
    /** Lists keys, in the order of their bytes, a page at a time. */
    list(options = {}) {
        return this.#checked(() => {
            checkNames(options, ['prefix', 'heldOnly', 'pageSize', 'pageToken', ...callOptions]);
            const query = { prefix: options.prefix, held_only: options.heldOnly, page_size: options.pageSize, page_token: options.pageToken };
            return this.#read('list', '/v1/leases', query, options, convert.leases);
        });
    }
    /**
     * Reads what was granted for a key, for those with a prefix, or for all, in the order of the log, and
     * from an index on.
     */
    history(options = {}) {
        return this.#checked(() => {
            checkNames(options, ['key', 'prefix', 'fromIndex', 'pageSize', 'pageToken', ...callOptions]);
            const query = { key: options.key, prefix: options.prefix, from_index: options.fromIndex, page_size: options.pageSize, page_token: options.pageToken };
            return this.#read('history', '/v1/history', query, options, convert.history);
        });
    }
    /** Lists who waits for a key: the first 100, and how many there are. */
    waiters(key, options = {}) {
        return this.#checked(() => {
            checkNames(options, callOptions);
            return this.#read('waiters', '/v1/waiters', { key: checkKey(key) }, options, convert.waiters);
        });
    }
    /**
     * Watches keys. It goes on at another node when one fails, and ends when `signal` is aborted, or
     * you leave the loop:
     *
     *     for await (const { records, events } of client.watch({ prefix: 'orders/', sync: true })) {}
     */
    watch(options) {
        checkNames(options, ['key', 'prefix', 'renewals', 'sync', 'after', 'signal']);
        return watch(this.#transport, options);
    }
    /** Makes of an error in what was asked for a rejected promise. */
    async #checked(run) { return run(); }
    #change(operation, body) {
        return { operation: `${operation} ${JSON.stringify(body['key'])}`, path: `/v1/${operation}`, body, mutates: true };
    }
    async #batch(operation, bodies, size, options) {
        const request = {
            operation: `${operation} ${size} leases`, path: `/v1/${operation}-batch`, ...bodies, mutates: true,
            onDelay: options.onDelay,
            read: (fields, sentAt) => convert.outcomes(fields, sentAt, size),
        };
        const outcomes = await this.#call(request, options);
        return outcomes.map((outcome) => (outcome instanceof LeaseError ? keepUnknown(request, outcome) : outcome));
    }
    #read(operation, path, query, options, read) {
        return this.#call({ operation, path: `${path}${queryOf(query)}`, mutates: false, read }, options);
    }
    async #call(request, options, renew, send = call) {
        const limit = new Limit(checkTimeout('timeoutMs', options.timeoutMs ?? this.#timeoutMs), options.signal);
        try {
            return await send(this.#transport, request, limit, renew);
        }
        finally {
            limit.end();
        }
    }
}
/** Returns the query of a URL, without what is undefined. */
export function queryOf(values) {
    const query = new URLSearchParams();
    for (const [field, value] of Object.entries(values)) {
        if (value !== undefined) {
            query.set(field, String(value));
        }
    }
    return query.size === 0 ? '' : `?${query}`;
}
function name(lease) {
    return { key: checkKey(lease.key), owner: checkOwner(lease.owner), epoch: checkEpoch(lease.epoch) };
}
function renewal(lease) {
    return { ...name(lease), ttl_ms: checkTTL(lease.ttlMs) };
}
function checkBatch(field, items) {
    if (!Array.isArray(items) || items.length < 1 || items.length > 1000) {
        throw new InvalidError(field, `has ${items?.length ?? 'no'} items`, 'a list of 1 to 1000');
    }
    return items;
}
/** Returns what nobody can guess. (randomUUID is missing in pages that came over plain HTTP.) */
function newRequestId() {
    return Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, '0')).join('');
}
