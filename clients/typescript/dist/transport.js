import { Fields, failure } from './convert.js';
import { InvalidError, LeaseError, LostError, OutcomeUnknownError, UnavailableError, isUnserved } from './errors.js';
import { Limit, jitter, sleep, unlessAborted } from './limit.js';
/** A try that takes longer is made again at another node. */
const maxTryMs = 2000;
/** The shortest try that is worth making. */
const minTryMs = 50;
/** Transport sends requests to the nodes. It stays with a node as long as that serves. */
export class Transport {
    clock;
    #endpoints;
    #fetch;
    #token;
    #current;
    constructor(endpoints, options) {
        this.clock = options.clock;
        this.#fetch = options.fetch;
        this.#token = options.token;
        this.#endpoints = checkEndpoints(endpoints);
        this.#current = Math.floor(Math.random() * this.#endpoints.length);
    }
    /** The node for the next try. Any will do: it passes on to the leader what is for that. */
    get node() { return this.#endpoints[this.#current]; }
    /** Goes on to the next node, unless another call has done so since it tried `node`. */
    leave(node) {
        if (node === this.node) {
            this.#current = (this.#current + 1) % this.#endpoints.length;
        }
    }
    /**
     * Sends a request until a node has answered it, or `limit` is over. `renew` is called when a
     * lease is lost that an earlier try may have been granted: if it returns true, the request has
     * become a new attempt, and is sent again.
     */
    async call(request, limit, renew = () => false) {
        let latest;
        for (let tries = 0;; tries++) {
            const node = this.node;
            const bounded = new Limit(Math.min(maxTryMs, Math.max(minTryMs, limit.leftMs / 3, request.tryTimeoutMs ?? 0)), limit.signal);
            try {
                return await this.send(node, request, bounded.signal);
            }
            catch (error) {
                if (isUnserved(error)) {
                    this.leave(node);
                    latest = error;
                    request.unknown = error instanceof OutcomeUnknownError ? error : request.unknown;
                }
                else if (request.unknown && error instanceof LostError && renew()) {
                    request.unknown = undefined;
                }
                else {
                    throw keepUnknown(request, error);
                }
            }
            finally {
                bounded.end();
            }
            if (!(await pause(tries, limit))) {
                throw givenUp(request, limit, request.unknown ?? latest);
            }
        }
    }
    /** Makes one try at a node. */
    async send(node, request, signal) {
        const text = request.body && JSON.stringify(request.body);
        const headers = await this.#headers(text === undefined ? {} : { 'content-type': 'application/json' }, signal);
        if (signal.aborted) {
            throw new UnavailableError(`${request.operation}: it was not sent: ${describe(signal.reason)}`, signal.reason);
        }
        const sentAt = this.clock(); // not after the sending: the lease counts from here
        try {
            const response = await this.#fetch(node + request.path, {
                method: text === undefined ? 'GET' : 'POST', headers, body: text ?? null, signal, cache: 'no-store', redirect: 'error',
            });
            return request.read(await unlessAborted(successOf(response), signal), sentAt);
        }
        catch (error) {
            throw error instanceof LeaseError ? error : unanswered(`${request.operation} at ${node}`, request.mutates, error);
        }
    }
    async #headers(headers, signal) {
        try {
            const token = await unlessAborted(Promise.resolve(this.#token()), signal);
            return token === '' ? headers : { ...headers, authorization: `Bearer ${token}` };
        }
        catch (error) {
            throw new UnavailableError(`nothing was sent, since there is no token: ${describe(error)}`, error);
        }
    }
    /** Opens a stream of events. The caller reads it, and ends it with `signal`. */
    async open(node, path, headers, signal) {
        const response = await this.#fetch(node + path, { headers: await this.#headers(headers, signal), signal, cache: 'no-store', redirect: 'error' });
        if (response.status !== 200 || !response.body) {
            await successOf(response);
            throw new UnavailableError(`${node} does not answer with events`);
        }
        return response.body;
    }
}
function checkEndpoints(endpoints) {
    const limit = 'the addresses of one or more nodes, as in ["http://10.0.0.1:7401"]';
    if (!Array.isArray(endpoints) || endpoints.length === 0) {
        throw new InvalidError('endpoints', 'is not a list with addresses', limit);
    }
    return endpoints.map((endpoint) => {
        if (typeof endpoint !== 'string' || !/^https?:\/\/[^/?#]+[^?#]*$/.test(endpoint) || !URL.canParse(endpoint)) {
            throw new InvalidError('endpoints', `has ${JSON.stringify(endpoint)}`, limit);
        }
        return endpoint.replace(/\/+$/, '');
    });
}
/** Returns what a node has answered, or throws why it refuses. */
async function successOf(response) {
    const text = await response.text();
    let body;
    try {
        body = new Fields(JSON.parse(text));
    }
    catch {
        throw new NotANode(response.status);
    }
    if (response.ok) {
        return body;
    }
    if (!body.has('error')) {
        throw new NotANode(response.status);
    }
    throw failure(body.object('error'));
}
/** The answer of something else than a node, such as a proxy in front of it. */
class NotANode extends Error {
    status;
    constructor(status) {
        super(`the answer, with status ${status}, is not that of a node: is this the address of its --web-addr?`);
        this.status = status;
    }
}
/** Returns the error for a try that no node has answered. */
function unanswered(what, mutates, error) {
    const text = `${what}: ${describe(error)}`;
    return mutates && !isCertain(error) ? new OutcomeUnknownError(text, error) : new UnavailableError(text, error);
}
function describe(error) {
    const { message, code, cause } = error;
    const why = cause;
    return [message || code || String(error), why?.message || why?.code].filter(Boolean).join(': ');
}
/** Reports whether a request that failed with `error` has certainly not reached a node. */
function isCertain(error) {
    if (error instanceof NotANode) {
        return error.status >= 400 && error.status < 500;
    }
    const cause = error?.cause; // of the fetch of Node
    const causes = (cause?.errors ?? [cause]);
    return causes.every((c) => c?.syscall === 'connect' || c?.syscall === 'getaddrinfo' || notConnected.test(c?.code ?? ''));
}
/** Codes of connections that were not made, the certificate of the node among the reasons. */
const notConnected = /^(UND_ERR_CONNECT_TIMEOUT|ERR_TLS_CERT_|CERT_|UNABLE_TO_|SELF_SIGNED_|DEPTH_ZERO_|HOSTNAME_MISMATCH)/;
/** Waits before the next try. Returns false if there is no time for one. */
async function pause(tries, limit) {
    // The first tries come quickly: a leader whose process ends is replaced within milliseconds.
    const ms = jitter(tries < 6 ? 10 : Math.min(500, 10 * 2 ** (tries - 5)));
    return limit.leftMs - ms >= minTryMs && sleep(ms, limit.signal);
}
/** Reasons for which a repetition is turned away, and which say nothing about an earlier try. */
const inconclusive = new Set(['UNAVAILABLE', 'EXHAUSTED', 'FORBIDDEN', 'UNAUTHENTICATED']);
/** Returns `refusal`, or an unknown outcome if an earlier try of `request` may have been done all the same. */
export function keepUnknown(request, refusal) {
    const bySetting = refusal instanceof InvalidError && refusal.field === 'ttl_ms'; // the limit may have changed
    return request.unknown && (inconclusive.has(refusal.reason) || bySetting)
        ? new OutcomeUnknownError(`${request.unknown.message}; a repetition was refused: ${refusal.message}`, refusal, requestIdOf(request))
        : refusal;
}
function requestIdOf(request) {
    return request.body?.['request_id'];
}
function givenUp(request, limit, error) {
    const text = `${error.message}; given up${limit.signal.aborted ? '' : ', since there is no time for another try'}`;
    const cause = limit.signal.aborted ? limit.signal.reason : error.cause;
    return error instanceof OutcomeUnknownError
        ? new OutcomeUnknownError(text, cause, requestIdOf(request))
        : new UnavailableError(text, cause);
}
