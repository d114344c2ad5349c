import { keepUnknown } from './call.js';
import { HeldError, LeaseError, LostError, OutcomeUnknownError, UnavailableError, isUnserved } from './errors.js';
import { Limit, onAbort } from './limit.js';
import { backoff, pollHedgeMs } from './retry.js';
import { unanswered } from './transport.js';
/** When the second poll is sent: the cluster answers the first one then, and says who has the key. */
const secondPollMs = 10;
/** How long the first poll stays in line if the second is late. */
const firstPollMs = 250;
const maxPollMs = 10_000;
/** With less time left, the wait is over. */
const minPollMs = 5;
/** After its time in the queue, a poll stays open for a TTL within these bounds. A later grant would have expired. */
const minPollTimeoutMs = 2000;
const maxPollTimeoutMs = 30_000;
const maxWaitedMs = 600_000;
/**
 * Wait is an acquire that waits in line. It sends polls with one request id, each before the one
 * before it is over: the cluster passes over who has none there. The lease counts from the sending
 * of the poll that is granted.
 */
export class Wait {
    #transport;
    #request;
    #options;
    #began = performance.now();
    #polls = new AbortController();
    #timer;
    #settle;
    #sent = 0;
    /** The endpoint of the newest poll. */
    #sentTo = '';
    /** The newest poll with an unknown outcome. Older ones say nothing about it. */
    #unknownPoll = 0;
    /** The first poll of the present attempt. */
    #attempt = 1;
    /** The numbers of the open polls that are not overdue. */
    #inFlight = new Set();
    #failures = 0;
    /** A quota was exceeded for which waiting does not help. */
    #overQuota = false;
    /** No poll has been admitted since the latest rejection with a retry delay. */
    #paced = false;
    #held;
    #latest;
    constructor(transport, request, options) {
        this.#transport = transport;
        this.#request = request;
        this.#options = options;
    }
    /**
     * Waits for the key. Returns undefined if the wait is over and nobody has said who has the key:
     * then another request, which does not wait, has to find out. If a poll may have been granted,
     * and its answer lost, `unknown` of the request has its error.
     */
    async run() {
        const { signal } = this.#options;
        const forget = onAbort(signal, () => this.#settle?.reject(this.#cancelled()));
        try {
            return await new Promise((resolve, reject) => {
                this.#settle = { resolve, reject };
                if (signal?.aborted) {
                    reject(this.#cancelled());
                }
                else {
                    this.#next();
                }
            });
        }
        finally {
            this.#settle = undefined;
            forget();
            clearTimeout(this.#timer);
            this.#polls.abort(new Error('the wait is over'));
        }
    }
    get #leftMs() { return this.#overQuota ? 0 : this.#began + this.#options.waitMs - performance.now(); }
    #schedule(ms) {
        clearTimeout(this.#timer);
        this.#timer = setTimeout(() => this.#next(), ms);
    }
    /** Sends the next poll, if there is time for one. */
    #next() {
        const ms = Math.floor(Math.min(this.#sent === 0 ? firstPollMs : maxPollMs, this.#options.ttlMs / 4, this.#leftMs));
        if (ms <= 0 || (this.#sent > 0 && ms < minPollMs)) {
            this.#endIfOver();
            return;
        }
        void this.#poll(++this.#sent, ms);
        this.#schedule(this.#sent === 1 ? Math.min(secondPollMs, (ms * 3) / 4) : (ms * 3) / 4);
    }
    async #poll(number, ms) {
        const node = this.#transport.endpoints.current;
        const began = performance.now();
        const waited = Math.min(maxWaitedMs, Math.floor(began - this.#began));
        const request = { ...this.#request, body: { ...this.#request.body, wait_ms: ms, waited_ms: waited } };
        const limit = new Limit(ms + Math.min(maxPollTimeoutMs, Math.max(minPollTimeoutMs, this.#options.ttlMs)), this.#polls.signal);
        const { hedges } = this.#transport;
        const deliver = (outcome) => this.#receive(outcome, { number, node, early: performance.now() - began < ms / 2 });
        // An overdue poll counts as failed, so that the next goes elsewhere. It stays open: it may carry the grant.
        const overdue = setTimeout(() => deliver(unanswered(request, node, 'no response yet')), ms + Math.max(pollHedgeMs, hedges.delay()));
        this.#inFlight.add(number);
        this.#sentTo = node;
        const outcome = await this.#transport.send(node, request, limit.signal).catch((error) => error);
        clearTimeout(overdue);
        limit.end();
        if (this.#inFlight.has(number)) {
            deliver(outcome);
        }
        else if (!isUnserved(outcome)) {
            hedges.observe(performance.now() - began - ms);
            deliver(outcome);
        }
    }
    #receive(outcome, poll) {
        this.#inFlight.delete(poll.number);
        if (this.#settle && poll.number >= this.#attempt) { // a grant for an abandoned request ID has already ended
            if (isUnserved(outcome)) {
                this.#transport.failed(poll.node, outcome);
            }
            else {
                this.#transport.served(poll.node);
            }
            if (this.#paced && (outcome instanceof HeldError || !(outcome instanceof LeaseError))) {
                this.#paced = false;
                this.#transport.pacer.admitted();
            }
            if (outcome instanceof LeaseError) {
                this.#failed(outcome, poll);
            }
            else {
                this.#settle.resolve(outcome);
            }
        }
        this.#endIfOver();
    }
    #failed(error, poll) {
        if (error instanceof HeldError) {
            this.#failures = 0;
            if (poll.number >= this.#unknownPoll) {
                this.#request.unknown = undefined;
            }
            this.#tell(error);
        }
        else if (error instanceof LostError && this.#options.renew()) {
            // A poll was granted, its answer was lost, and the lease is over: nobody has used it.
            this.#attempt = this.#sent + 1;
            this.#request.unknown = undefined;
            this.#failures++;
        }
        else if (error.metadata['quota'] && error.retryAfterMs === 0) {
            this.#overQuota = true; // an open poll may be granted: the last request tells the outcome
            this.#failures++;
        }
        else if (isUnserved(error) || error.retryAfterMs > 0 || error.reason === 'RESTORING' || (error.reason === 'EXHAUSTED' && poll.number > this.#attempt)) {
            this.#failures++;
            this.#latest = error;
            if (error instanceof OutcomeUnknownError) {
                this.#request.unknown = error;
                this.#unknownPoll = Math.max(this.#unknownPoll, poll.number);
            }
        }
        else {
            if (this.#held && this.#inFlight.size > 0) {
                this.#request.unknown ??= new OutcomeUnknownError(`${this.#request.operation}: another poll was still in the queue, and may have been granted`);
            }
            this.#settle?.reject(keepUnknown(this.#request, error));
            return;
        }
        this.#hasten(poll, error);
    }
    /** Sends the next poll earlier than planned if there may be none in line. */
    #hasten(poll, error) {
        const stranded = isUnserved(error) && poll.node === this.#sentTo; // the newest poll is at a node that does not serve
        if (poll.number < this.#sent && this.#sent >= this.#attempt && !stranded) {
            return; // a newer one is there
        }
        if (error.retryAfterMs > 0) {
            void this.#pace(error);
        }
        else if (this.#failures > 0) {
            this.#schedule(backoff(this.#failures - 1));
        }
        else if (poll.early) {
            this.#schedule(secondPollMs);
        }
    }
    async #pace(rejection) {
        clearTimeout(this.#timer);
        this.#paced = true;
        const sent = this.#sent;
        const limit = new Limit(Math.max(0, this.#leftMs), this.#polls.signal);
        await this.#transport.pacer.wait(rejection, limit.signal);
        limit.end();
        if (this.#settle && this.#sent === sent) {
            this.#next();
        }
    }
    #tell(held) {
        const before = this.#held;
        this.#held = held;
        const { record, place } = held;
        if (before && before.record.epoch === record.epoch && before.record.owner === record.owner && before.place === place) {
            return;
        }
        try {
            this.#options.onWaiting(held);
        }
        catch (error) {
            this.#settle?.reject(error);
        }
    }
    #endIfOver() {
        if (this.#inFlight.size > 0 || this.#leftMs >= minPollMs) {
            return;
        }
        if (this.#held && this.#failures === 0 && !this.#request.unknown) {
            this.#settle?.reject(this.#held);
        }
        else {
            this.#settle?.resolve(undefined);
        }
    }
    /** Returns the error of a wait whose caller has ended it. */
    #cancelled() {
        const cause = this.#options.signal?.reason;
        const text = `${this.#request.operation}: the wait was cancelled`;
        const latest = this.#latest ? `; the latest try that failed: ${this.#latest.message}` : '';
        if (!this.#request.unknown && this.#inFlight.size === 0) {
            return new UnavailableError(text + latest, cause);
        }
        const requestId = this.#request.body['request_id'];
        return new OutcomeUnknownError(`${text}; if the key was granted at that moment, it is released, or expires${latest}`, cause, requestId);
    }
}
