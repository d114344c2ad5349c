import { batches } from './batch.js';
import { checkAttributes, checkNames, checkOwner, checkTTL, checkTimeout } from './check.js';
import { FencedError, InvalidError, LostError, RolledBackError, UnavailableError, isUnserved } from './errors.js';
import { Limit, settled, sleep } from './limit.js';
import { backoff } from './retry.js';
import { Schedule } from './schedule.js';
import { Session, renewAll } from './session.js';
import { Timing } from './timing.js';
/** How long it may take to give a lease back after its work. */
const releaseMs = 3000;
const waitOptions = ['signal', 'waitMs', 'onWaiting', 'atLeastMs'];
/**
 * A holder owns keys: it renews its leases, and knows by its own clock when this process has to
 * stop. One is enough for a process. While it has leases, it keeps the process running.
 */
export class Holder {
    #client;
    #options;
    #host;
    #schedule;
    /** The works of `run`, by their leases. */
    #runs = new Map();
    /** Ends the works of `run`, and what waits for a key. */
    #stopping = new AbortController();
    #closing = new AbortController();
    /** Open acquires. Each releases a grant that arrives during a shutdown. */
    #acquires = new Set();
    #shutdown;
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
        const timing = new Timing(ttlMs, marginMs);
        this.#schedule = new Schedule(client.clock, timing, (batch) => this.#renew(batch));
        this.#host = { client, timing, wake: (s) => this.#schedule.wake(s), ended: (s) => this.#schedule.remove(s) };
    }
    /** Acquires a key, or throws a HeldError at once if it is held, also if this holder has it. It retries overload rejections until its timeout. */
    async acquire(key, options = {}) {
        checkNames(options, ['signal', 'timeoutMs', 'atLeastMs']);
        return this.#acquire(key, options);
    }
    /** Waits in line for a key, first come, first served, and acquires it. */
    async waitFor(key, options = {}) {
        checkNames(options, waitOptions);
        return this.#waitFor(key, options);
    }
    /**
     * Waits for a key, runs `work` as its owner, and releases the key when that has ended: leader
     * election in one call. The signal that `work` gets is aborted when the lease is not held any more,
     * and with `options.signal`. Then it has to stop soon: the margin is all the time there is.
     *
     * Returns what `work` returns, if the lease was held to the end. Otherwise it throws the
     * FencedError, with what `work` has thrown as its cause. To continue, set `reacquire`. After a rollback
     * it waits until a restore has replaced the cluster.
     */
    async run(key, work, options = {}) {
        if (typeof work !== 'function') {
            throw new InvalidError('work', `is of type ${typeof work}`, 'a function');
        }
        checkNames(options, [...waitOptions, 'reacquire']);
        const { reacquire = false, ...wait } = options;
        const limit = new Limit(Infinity, options.signal, this.#stopping.signal);
        try {
            for (;;) {
                const lease = await this.#campaign(key, wait);
                const run = hold(lease, work, { stop: limit.signal, resume: reacquire });
                this.#runs.set(lease, run);
                const outcome = await run.finally(() => this.#runs.delete(lease));
                if (!(outcome instanceof FencedError)) {
                    return outcome.value;
                }
                if (!reacquire || limit.signal.aborted) {
                    throw outcome;
                }
            }
        }
        finally {
            limit.end();
        }
    }
    /**
     * Ends the works of `run` and waits for them, releases all leases, and closes the holder. Returns
     * those that the cluster may still have, since it could not be reached in time: they run out.
     * A second call returns the result of the first.
     */
    async shutdown(options = {}) {
        checkNames(options, ['signal', 'timeoutMs']);
        const timeoutMs = checkTimeout('timeoutMs', options.timeoutMs ?? 10_000);
        this.#shutdown ??= this.#drain(new Limit(timeoutMs, options.signal));
        return this.#shutdown;
    }
    /** Closes the holder and releases nothing: others wait until the leases are over. */
    close() {
        this.#stopping.abort(new UnavailableError('the holder is closed'));
        this.#closing.abort(new UnavailableError('the holder is closed'));
        for (const session of this.#schedule.sessions) {
            session.stop('holder_closed', 'closed');
        }
    }
    async #drain(limit) {
        this.#stopping.abort(new UnavailableError('the holder is shutting down'));
        const leases = [...this.#schedule.sessions];
        const kept = new Set(leases.filter((lease) => lease.kept));
        // A work that does not end still acts for its key: that is not released.
        const idle = leases.filter((lease) => !this.#runs.has(lease));
        idle.forEach((lease) => lease.stop('lease_released', 'released'));
        const released = [...batches(idle.filter((lease) => !kept.has(lease)))].map((batch) => this.#release(batch, limit));
        try {
            await settled(Promise.allSettled([...released, ...this.#runs.values(), ...this.#acquires]), limit.signal);
            return leases.filter((lease) => !lease.ended && !kept.has(lease));
        }
        finally {
            limit.end();
            this.close();
        }
    }
    async #waitFor(key, options) {
        for (;;) {
            try {
                return await this.#acquire(key, { ...options, waitMs: options.waitMs ?? Infinity });
            }
            catch (error) {
                if (!(error instanceof LostError) || options.signal?.aborted) {
                    throw error;
                }
            }
        }
    }
    /** Like `waitFor`, but keeps waiting while the cluster is rolled back. */
    async #campaign(key, options) {
        const limit = new Limit(checkTimeout('waitMs', options.waitMs ?? Infinity), options.signal, this.#stopping.signal);
        try {
            for (let rest = options, failures = 0;; rest = { ...options, waitMs: limit.leftMs }) {
                try {
                    return await this.#waitFor(key, rest);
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
    #acquire(key, options) {
        const acquire = this.#open(key, options).finally(() => this.#acquires.delete(acquire));
        this.#acquires.add(acquire);
        return acquire;
    }
    async #open(key, options) {
        const limit = new Limit(Infinity, options.signal, this.#stopping.signal);
        try {
            const { owner, ttlMs, attributes = {} } = this.#options;
            const granted = await this.#client.acquire({ ...options, key, owner, ttlMs, attributes, retryExhausted: true, signal: limit.signal });
            const session = new Session(this.#host, granted);
            if (session.held && !this.#stopping.signal.aborted) {
                session.keepFor(options.atLeastMs ?? 0);
                this.#schedule.add(session, granted.sentAt);
                return session;
            }
            await session.release({ timeoutMs: releaseMs }).catch(() => { }); // it runs out
            throw new LostError(`${JSON.stringify(key)} was granted too late to be used, and was released`, granted);
        }
        finally {
            limit.end();
        }
    }
    #renew(batch) {
        return renewAll(this.#host, batch, { signal: this.#closing.signal }, (error, failed) => this.#report(error, failed));
    }
    #report(error, failed) {
        const leases = failed.filter((session) => this.#schedule.sessions.has(session));
        if (leases.length > 0) {
            if (!isUnserved(error)) { // outages have their own warning
                this.#client.warnings.renewalRejected(leases[0].key, error);
            }
            this.#options.onRenewalError?.(error, leases);
        }
    }
    async #release(batch, limit) {
        await Promise.all(batch.map((session) => session.idle()));
        const outcomes = await this.#client.releaseBatch(batch.map((session) => session.name), { timeoutMs: Math.ceil(limit.leftMs), signal: limit.signal }).catch(() => []);
        outcomes.forEach((outcome, i) => batch[i].released(outcome));
    }
}
/** Runs `work`, with `resume` again whenever the lease is resumed, and releases the lease. */
async function hold(lease, work, { stop, resume }) {
    try {
        for (;;) {
            const outcome = await workOnce(lease, work, stop);
            if (!(outcome instanceof FencedError && resume && await lease.resumed(stop))) {
                return outcome;
            }
        }
    }
    finally {
        await lease.release({ timeoutMs: releaseMs }).catch(() => { }); // it runs out
    }
}
/** Returns the fence instead of throwing it, because `work` may throw that of another lease. */
async function workOnce(lease, work, stop) {
    const held = lease.signal;
    const limit = new Limit(Infinity, held, stop);
    const [outcome] = await Promise.allSettled([(async () => work(limit.signal, lease))()]);
    limit.end();
    void lease.held; // aborts the signal if its timer is late
    const fence = held.reason;
    const thrown = outcome.status === 'rejected' ? outcome.reason : undefined;
    if (fence && fence.fenceCause !== 'released') {
        return new FencedError(lease.key, lease.epoch, fence.fenceReason, fence.fenceCause, thrown === fence ? fence.cause : thrown ?? fence.cause);
    }
    if (outcome.status === 'rejected') {
        throw thrown;
    }
    return outcome;
}
