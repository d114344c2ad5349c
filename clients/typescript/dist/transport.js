import { Fields, failure } from './convert.js';
import { Endpoints } from './endpoints.js';
import { LeaseError, OutcomeUnknownError, UnavailableError, WrongClusterError } from './errors.js';
import { clusterIdHeader } from './identity.js';
import { unlessAborted } from './limit.js';
import { Pacer } from './pacer.js';
import { HedgePolicy } from './retry.js';
import { Warnings } from './warnings.js';
/** Transport sends single attempts, and holds the state that calls, waits and watches share. */
export class Transport {
    clock;
    identity;
    endpoints;
    warnings;
    hedges = new HedgePolicy();
    pacer = new Pacer();
    #onClusterError;
    #fetch;
    #token;
    constructor(endpoints, options) {
        this.identity = options.identity;
        this.#onClusterError = options.onClusterError;
        this.clock = options.clock;
        this.#fetch = options.fetch;
        this.#token = options.token;
        this.endpoints = new Endpoints(endpoints);
        this.warnings = new Warnings(options.onWarning);
    }
    /** Records that `node` has served an attempt. */
    served(node) {
        this.endpoints.served(node);
        this.warnings.served();
    }
    /** Records that `node` has not served an attempt, so that the next goes elsewhere. */
    failed(node, error) {
        this.endpoints.failed(node);
        this.warnings.failed(node, error);
    }
    /** Makes one attempt at a node. It settles as soon as `signal` is aborted. */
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
            throw error instanceof LeaseError ? error : unanswered(request, node, error);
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
            this.endpoints.failed(node);
            throw this.#report(error, node);
        }
    }
    /** Sends a request with the pinned cluster ID, and throws if the node rejects it. */
    async #exchange(node, request, extra, signal) {
        const body = request.body ? JSON.stringify(request.body) : null;
        // fetch cannot ask for a new connection, only close the one it uses. Browsers ignore the header.
        const close = request.closeConnection || this.endpoints.isStale(node);
        const headers = await this.#headers(close ? { ...extra, connection: 'close' } : extra, signal);
        if (signal.aborted) {
            throw new UnavailableError(`${request.operation}: it was not sent: ${describe(signal.reason)}`, signal.reason);
        }
        if (request.mutates) {
            this.identity.rolledBack.throwIfAborted(); // detected while waiting for the token
        }
        const sent = this.identity.expectation;
        const sentAt = this.clock(); // not after the sending: the lease counts from here
        const response = await unlessAborted(this.#fetch(node + request.path, {
            method: body === null ? 'GET' : 'POST', headers: sent.id === '' ? headers : { ...headers, [clusterIdHeader]: sent.id },
            body, signal, cache: 'no-store', redirect: 'error',
        }), signal);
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
        this.warnings.rejected(node, error);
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
export function unanswered({ operation, mutates }, node, error) {
    const text = `${operation} at ${node}: ${describe(error)}${hint(error)}`;
    return mutates && !isCertain(error) ? new OutcomeUnknownError(text, error) : new UnavailableError(text, error);
}
/** Names the likely mistake if a connection was made, but not to an HTTP server of the expected kind. */
function hint(error) {
    const code = error?.cause?.code ?? '';
    return /^(HPE_|ERR_SSL_WRONG_VERSION|ECONNRESET|UND_ERR_SOCKET)/.test(code)
        ? " (if this persists, check the scheme, and that the port is the node's --web-addr)"
        : '';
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
