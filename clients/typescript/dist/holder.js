import { checkAttributes, checkNames, checkOwner, checkTTL, checkTimeout } from './check.js';
import { FencedError, InvalidError, LostError, RolledBackError, UnavailableError } from './errors.js';
import { Session, renewAll } from './lease.js';
import { Limit, settled, sleep } from './limit.js';
import { backoff } from './retry.js';
import { Timing } from './timing.js';
/** How long it may take to give a lease back after its work. */
const releaseMs = 3000;
/** Timers stand still while a machine sleeps: the clock is looked at this often. */
const maxSleepMs = 1000;
const maxBatch = 1000;
/**
 * A holder owns keys: it renews its leases, and knows by its own clock when this process has to
 * stop. One is enough for a process. While it has leases, it keeps the process running.
 */
export class Holder {
    #client;
    #options;
    #host;
    #sessions = new Set();
    /** The works of `run`, by their leases. */
    #runs = new Map();
    /** Ends the works of `run`, and what waits for a key. */
    #stopping = new AbortController();
    #closing = new AbortController();
    #timer;
    #wakesAt = Infinity;
    constructor(client, options) {
        checkNames(options, ['owner', 'ttlMs', 'marginMs', 'attributes', 'onRenewalError']);
        checkOwner(options.owner);
        const ttlMs = checkTTL(options.ttlMs);
        const { marginMs = ttlMs / 5 } = options;
        if (typeof marginMs !== 'number' || !(marginMs > 0 && marginMs < ttlMs)) {
            throw new InvalidError('marginMs', `is ${String(marginMs)}`, `more than 0 and less than the ttl of ${ttlMs}`);
        }
        this.#client = client;
        this.#options = { ...options, attributes: checkAttributes(options.attributes ?? {}) };
        this.#host = { client, timing: new Timing(ttlMs, marginMs), wake: (s) => this.#wake(s), ended: (s) => this.#sessions.delete(s) };
    }
    /** Acquires a key, or throws a HeldError at once if it is held, also if this holder has it. */
    async acquire(key, options = {}) {
        checkNames(options, ['signal', 'timeoutMs']);
        return this.#acquire(key, options);
    }
    /** Waits in line for a key, first come, first served, and acquires it. */
    async waitFor(key, options = {}) {
        checkNames(options, ['signal', 'waitMs', 'onWaiting']);
        for (;;) {
            try {
                return await this.#acquire(key, { waitMs: Infinity, ...options });
            }
            catch (error) {
                if (!(error instanceof LostError) || options.signal?.aborted) {
                    throw error;
                }
            }
        }
    }
    /**
     * Waits for a key, runs `work` as its owner, and releases the key when that has ended: leader
     * election in one call. The signal that `work` gets is aborted when the lease is not held any more,
     * and with `options.signal`. Then it has to stop soon: the margin is all the time there is.
     *
     * Returns what `work` returns, if the lease was held to the end. Otherwise it throws the
     * FencedError, with what `work` has thrown as its cause. To go on, call it again. After a rollback
     * it waits until a restore has replaced the cluster.
     */
    async run(key, work, options = {}) {
        if (typeof work !== 'function') {
            throw new InvalidError('work', `is of type ${typeof work}`, 'a function');
        }
        const lease = await this.#campaign(key, options);
        const run = this.#work(lease, work, options.signal);
        this.#runs.set(lease, run);
        try {
            return await run;
        }
        finally {
            this.#runs.delete(lease);
        }
    }
    /**
     * Ends the works of `run` and waits for them, releases all leases, and closes the holder. Returns
     * those that the cluster may still have, since it could not be reached in time: they run out.
     */
    async shutdown(options = {}) {
        checkNames(options, ['signal', 'timeoutMs']);
        const limit = new Limit(checkTimeout('timeoutMs', options.timeoutMs ?? 10_000), options.signal);
        this.#stopping.abort(new UnavailableError('the holder is shutting down'));
        const leases = [...this.#sessions];
        // A work that does not end still acts for its key: that is not released.
        const released = batches(leases.filter((lease) => !this.#runs.has(lease))).map((batch) => this.#release(batch, limit));
        try {
            await settled(Promise.allSettled([...released, ...this.#runs.values()]), limit.signal);
            return leases.filter((lease) => !lease.ended);
        }
        finally {
            limit.end();
            this.close();
        }
    }
    /** Closes the holder and releases nothing: others wait until the leases are over. */
    close() {
        this.#stopping.abort(new UnavailableError('the holder is closed'));
        this.#closing.abort(new UnavailableError('the holder is closed'));
        for (const session of this.#sessions) {
            session.stop('holder_closed', 'closed');
        }
        clearTimeout(this.#timer);
    }
    /** Like `waitFor`, but keeps waiting while the cluster is rolled back. */
    async #campaign(key, options) {
        const limit = new Limit(checkTimeout('waitMs', options.waitMs ?? Infinity), options.signal, this.#stopping.signal);
        try {
            for (let rest = options, failures = 0;; rest = { ...options, waitMs: limit.leftMs }) {
                try {
                    return await this.waitFor(key, rest);
                }
                catch (error) {
                    if (!(error instanceof RolledBackError) || !(await sleep(backoff(failures++), limit.signal))) {
                        throw error;
                    }
                }
            }
        }
        finally {
            limit.end();
        }
    }
    async #acquire(key, options) {
        const limit = new Limit(Infinity, options.signal, this.#stopping.signal);
        try {
            const { owner, ttlMs, attributes = {} } = this.#options;
            const granted = await this.#client.acquire({ ...options, key, owner, ttlMs, attributes, signal: limit.signal });
            const session = new Session(this.#host, granted);
            if (session.held && !this.#stopping.signal.aborted) {
                this.#sessions.add(session);
                this.#wake(session);
                return session;
            }
            await session.release({ timeoutMs: releaseMs }).catch(() => { }); // it runs out
            throw new LostError(`${JSON.stringify(key)} was granted too late to be used, and was released`, granted);
        }
        finally {
            limit.end();
        }
    }
    async #work(lease, work, signal) {
        const held = lease.signal;
        const limit = new Limit(Infinity, held, signal, this.#stopping.signal);
        const [outcome] = await Promise.allSettled([(async () => work(limit.signal, lease))()]);
        limit.end();
        void lease.held; // aborts the signal if its timer is late
        const fence = held.reason;
        await lease.release({ timeoutMs: releaseMs }).catch(() => { }); // it runs out
        const thrown = outcome.status === 'rejected' ? outcome.reason : undefined;
        if (fence && fence.fenceCause !== 'released') {
            throw new FencedError(lease.key, lease.epoch, fence.fenceReason, fence.fenceCause, thrown === fence ? fence.cause : thrown ?? fence.cause);
        }
        if (outcome.status === 'rejected') {
            throw thrown;
        }
        return outcome.value;
    }
    /** Looks at the leases no later than the session has to be. */
    #wake(session) {
        if (this.#sessions.has(session) && session.wakeAt < this.#wakesAt) {
            this.#sleepUntil(session.wakeAt);
        }
    }
    #sleepUntil(at) {
        clearTimeout(this.#timer);
        this.#wakesAt = at;
        this.#timer = setTimeout(() => this.#look(), Math.ceil(Math.min(maxSleepMs, Math.max(0, at - this.#client.clock()))));
    }
    /** Fences the leases whose deadline has passed, and sends the renewals that are due. */
    #look() {
        const now = this.#client.clock();
        const due = [];
        let next = Infinity;
        for (const session of this.#sessions) {
            session.fence();
            if (session.isDue(now)) {
                due.push(session);
            }
            else {
                next = Math.min(next, session.wakeAt);
            }
        }
        this.#wakesAt = Infinity;
        for (const batch of batches(due)) {
            void renewAll(this.#host, batch, { signal: this.#closing.signal }, (error, failed) => this.#report(error, failed));
        }
        due.forEach((session) => { next = Math.min(next, session.wakeAt); });
        if (this.#sessions.size > 0) {
            this.#sleepUntil(next);
        }
    }
    #report(error, failed) {
        const leases = failed.filter((session) => this.#sessions.has(session));
        if (leases.length > 0) {
            this.#options.onRenewalError?.(error, leases);
        }
    }
    async #release(batch, limit) {
        batch.forEach((session) => session.stop('lease_released', 'released'));
        await Promise.all(batch.map((session) => session.idle()));
        const outcomes = await this.#client.releaseBatch(batch.map((session) => session.name), { timeoutMs: Math.ceil(limit.leftMs), signal: limit.signal }).catch(() => []);
        outcomes.forEach((outcome, i) => batch[i].released(outcome));
    }
}
/** Splits a list into parts that fit into one request. */
function batches(items) {
    return Array.from({ length: Math.ceil(items.length / maxBatch) }, (_, i) => items.slice(i * maxBatch, (i + 1) * maxBatch));
}
