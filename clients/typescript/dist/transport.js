import { Fields, failure } from './convert.js';
import { InvalidError, LeaseError, LostError, OutcomeUnknownError, UnavailableError, WrongClusterError, isUnserved } from './errors.js';
import { clusterIdHeader } from './identity.js';
import { Limit, jitter, sleep, unlessAborted } from './limit.js';
/** A try that takes longer is made again at another node. */
const maxTryMs = 2000;
/** The shortest try that is worth making. */
const minTryMs = 50;
/** Transport sends requests to the nodes. It stays with a node as long as that serves. */
export class Transport {
    clock;
    identity;
    #onClusterError;
    #endpoints;
    #fetch;
    #token;
    #current;
    constructor(endpoints, options) {
        this.identity = options.identity;
        this.#onClusterError = options.onClusterError;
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
        const foreign = new Map();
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
                    if (error instanceof WrongClusterError) {
                        foreign.set(node, error);
                    }
                    else {
                        foreign.delete(node);
                    }
                    if (this.#endpoints.every((endpoint) => foreign.get(endpoint)?.expected === this.identity.id)) {
                        throw keepUnknown(request, error);
                    }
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
                const mismatch = [...foreign.values()].find(({ expected }) => expected === this.identity.id);
                throw givenUp(request, limit, mismatch ? keepUnknown(request, mismatch) : request.unknown ?? latest);
            }
        }
    }
    /** Makes one try at a node. */
    async send(node, request, signal) {
        try {
            if (this.identity.rolledBack.aborted) {
                await this.#findSuccessor(node, signal);
            }
            const { response, sentAt, verify } = await this.#exchange(node, request, request.body ? { 'content-type': 'application/json' } : {}, signal);
            const body = await unlessAborted(bodyOf(response), signal);
            verify();
            return request.read(body, sentAt);
        }
        catch (error) {
            throw error instanceof LeaseError ? error : unanswered(`${request.operation} at ${node}`, request.mutates, error);
        }
    }
    /** Opens a stream of events. The caller reads it, and ends it with `signal`. */
    async open(node, path, headers, signal) {
        if (this.identity.rolledBack.aborted) {
            await this.#findSuccessor(node, signal);
        }
        const { response: { body }, verify } = await this.#exchange(node, { operation: 'watch', path, mutates: false }, headers, signal);
        if (!body) {
            throw new UnavailableError(`${node} does not answer with events`);
        }
        return { body, verify };
    }
    /** After a rollback, throws unless `node` belongs to a restored cluster. It finds out with a read, which cannot repeat an epoch. */
    async #findSuccessor(node, signal) {
        await this.#exchange(node, { operation: 'status', path: '/v1/status', mutates: false }, {}, signal)
            .then(({ response }) => unlessAborted(response.text(), signal)).catch(() => { }); // only the effect on the pin matters
        const error = this.identity.rolledBack.reason;
        if (error) {
            this.leave(node);
            throw this.#report(error, node);
        }
    }
    /** Sends a request with the pinned cluster ID, and throws if the node rejects it. */
    async #exchange(node, request, extra, signal) {
        const body = request.body ? JSON.stringify(request.body) : null;
        const headers = await this.#headers(extra, signal);
        if (signal.aborted) {
            throw new UnavailableError(`${request.operation}: it was not sent: ${describe(signal.reason)}`, signal.reason);
        }
        if (request.mutates) {
            this.identity.rolledBack.throwIfAborted(); // detected while waiting for the token
        }
        const sent = this.identity.expectation;
        const sentAt = this.clock(); // not after the sending: the lease counts from here
        const response = await this.#fetch(node + request.path, {
            method: body === null ? 'GET' : 'POST', headers: sent.id === '' ? headers : { ...headers, [clusterIdHeader]: sent.id },
            body, signal, cache: 'no-store', redirect: 'error',
        });
        const verify = () => {
            const error = this.identity.observe(response.headers, sent);
            if (error) {
                this.#report(error, node);
                throw error instanceof WrongClusterError && request.mutates
                    ? new OutcomeUnknownError(`${request.operation} at ${node}: discarded the response: ${error.message}`, error)
                    : error;
            }
        };
        if (response.ok) {
            return { response, sentAt, verify };
        }
        const rejection = failure((await unlessAborted(bodyOf(response), signal)).object('error'));
        if (rejection instanceof WrongClusterError) {
            throw this.identity.follow(rejection)
                ? new UnavailableError(`${request.operation}: a restore has replaced cluster ${rejection.expected} with ${rejection.actual}`)
                : this.#report(rejection, node);
        }
        verify();
        throw rejection;
    }
    #report(error, node) {
        queueMicrotask(() => this.#onClusterError(error, node)); // an exception there must not change the outcome
        return error;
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
/** Reads the body of a response, and throws if it does not come from a node. */
async function bodyOf(response) {
    const text = await response.text();
    let body;
    try {
        body = new Fields(JSON.parse(text));
    }
    catch {
        throw new NotANode(response.status);
    }
    if (!response.ok && !body.has('error')) {
        throw new NotANode(response.status);
    }
    return body;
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
const inconclusive = new Set(['UNAVAILABLE', 'EXHAUSTED', 'FORBIDDEN', 'UNAUTHENTICATED', 'WRONG_CLUSTER']);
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
    if (error instanceof WrongClusterError) {
        return new WrongClusterError(error.expected, error.actual, error.successor, cause);
    }
    return error instanceof OutcomeUnknownError
        ? new OutcomeUnknownError(text, cause, requestIdOf(request))
        : new UnavailableError(text, cause);
}
