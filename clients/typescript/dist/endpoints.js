import { InvalidError } from './errors.js';
/** The time per endpoint before a client gives up on its pooled connections. */
const redialIntervalMs = 500;
/**
 * Endpoints chooses where attempts go. It stays with an endpoint as long as that serves. An endpoint
 * is not a node: behind a load balancer or a DNS name, a new connection may reach another.
 */
export class Endpoints {
    all;
    /** After this time without success, an endpoint is tried on another connection. */
    redialMs;
    #suspects = new Map();
    /** The preferred endpoint first, and the one that failed most recently last. */
    #order;
    constructor(endpoints) {
        this.all = [...new Set(checkEndpoints(endpoints))];
        this.redialMs = redialIntervalMs * this.all.length;
        const first = Math.floor(Math.random() * this.all.length);
        this.#order = [...this.all.slice(first), ...this.all.slice(0, first)];
    }
    /** The endpoint for a first attempt. Any will do: nodes forward to the leader. */
    get current() { return this.#order[0]; }
    get byPreference() { return [...this.#order]; }
    served(node) { this.#suspects.delete(node); }
    failed(node) {
        this.overdue(node);
        this.#order = [...this.#order.filter((other) => other !== node), node];
    }
    overdue(node) {
        if (!this.#suspects.has(node)) {
            this.#suspects.set(node, { since: performance.now(), silent: false });
        }
    }
    /** Records that `winner` has served a call while an earlier attempt at `node` was open. */
    overtaken(node, winner) {
        const suspicion = this.#suspects.get(node);
        if (suspicion) {
            suspicion.silent = true;
            this.#order = [winner, ...this.#order.filter((other) => other !== node && other !== winner), node];
        }
    }
    isSilent(node) { return this.#suspects.get(node)?.silent ?? false; }
    /** Reports whether `node` has failed for so long that its pooled connections should be closed. */
    isStale(node) {
        return performance.now() - (this.#suspects.get(node)?.since ?? Infinity) >= this.redialMs;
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
