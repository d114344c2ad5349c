// Runs real Holders against the model in model.js, with random events on a fake clock.
//
// Whatever happens, a holder must not count on a lease for longer than the cluster keeps it.
// Without faults, it must lose none. Only fetch, the timers and the clocks are replaced.
//
// A failure names its seed. To run only that one, with a trace of its events:
//
//     SEED=7 node test/model.test.js

import assert from 'node:assert/strict';
import test from 'node:test';
import { Client, Holder, LeaseError } from 'leasenode';
import { realTime } from '../dist/cjs/realtime.js';
import { maxSleepMs } from '../dist/cjs/timing.js';
import { Cluster, rejection } from './model.js';

const seeds = 100;
const roundingMs = 1e-3;
/** The newest leases are checked at every moment, and the others after each event. */
const watched = 12;
const maxTTLMs = 86_400_000;
const renewals = ['renew', 'renew-batch'];
const releases = ['release', 'release-batch'];
const paths = ['acquire', 'open-session', 'renew-session', ...renewals, ...releases];

/** How the network treats one kind of request. Delays are limits, in TTLs. */
const link = (requestDelay, responseDelay, loss = 0) => ({ requestDelay, responseDelay, loss });
const healthy = link(0.01, 0.01);
const linksOf = (names, value) => Object.fromEntries(names.map((name) => [name, value]));

/** Returns a replacement for Math.random (Mulberry32). */
function generator(seed) {
  return () => {
    seed = (seed + 0x6d2b79f5) | 0;
    let x = Math.imul(seed ^ (seed >>> 15), 1 | seed);
    x ^= x + Math.imul(x ^ (x >>> 7), 61 | x);
    return ((x ^ (x >>> 14)) >>> 0) / 2 ** 32;
  };
}

/** Timers on a clock that only the test advances. */
class Timers {
  now = 0;
  #pending = []; // the next one is last

  add(callback, ms, periodMs) {
    const timer = { callback, periodMs, ref() {}, unref() {} };
    return this.#insert(timer, ms);
  }

  #insert(timer, ms) {
    timer.at = this.now + Math.max(0, ms);
    this.#pending.splice(this.#pending.findLastIndex(({ at }) => at > timer.at) + 1, 0, timer);
    return timer;
  }

  clear(timer) {
    const index = this.#pending.lastIndexOf(timer);
    if (index >= 0) {
      this.#pending.splice(index, 1);
    }
  }

  get nextAt() {
    return this.#pending.at(-1).at;
  }

  fireNext() {
    const timer = this.#pending.pop();
    if (timer.periodMs) {
      this.#insert(timer, timer.periodMs);
    }
    timer.callback();
  }
}

/** The application, the network, the clocks and the other clients of one seed. */
class World {
  timers = new Timers();
  /** The lease clock counts suspends, and timers do not. */
  suspendedMs = 1_000_000;
  timersLateUntil = 0;
  /** Whether faults are injected now. */
  faulty = false;
  /** The leases that the application has received. */
  leases = [];
  /** The promises of the application's calls. */
  calls = [];
  /** Responses that wait until a response for the session overtakes them. */
  outdated = [];
  trace = [];

  constructor(seed, seen) {
    this.random = generator(seed);
    this.see = (state, reached = true) => reached && seen.add(state);
    this.hasFaults = seed % 5 !== 0;
    this.crowded = seed % 200 === 1; // there are more leases than fit into a batch
    this.keys = this.crowded ? 1100 : this.choose([1, 2, 4, 8, 8]);
    this.ttlMs = this.choose([100, 1000, 1000, 10_000, 10_000, 10_000, maxTTLMs]);
    this.marginShare = this.choose([0.2, 0.2, 0.01, 0.25]);
    // The resolution of timers. It keeps long TTLs and many leases cheap to simulate.
    this.tickMs = this.ttlMs / (this.ttlMs > 10_000 || this.crowded ? 40 : 1000);
    this.links = linksOf(paths, this.crowded ? link(0, 0) : healthy);
    // If so, only the session's renewals can release a lease.
    this.rejectsReleases = seed % 3 === 0;
    const faultRate = this.choose([0.05, 0.3]);
    this.cluster = new Cluster({
      clock: () => this.now,
      fault: () => this.faulty && this.random() < faultRate,
      see: this.see,
      pageSize: this.crowded ? 300 : this.choose([1, 1, 3]),
      firstEpoch: this.choose([1n, 2n ** 32n - 2n, 2n ** 53n - 2n, 2n ** 63n - 10_000n]),
    });
  }

  get now() {
    return this.timers.now + this.suspendedMs;
  }

  choose(values) {
    return values[Math.floor(this.random() * values.length)];
  }

  log(...event) {
    this.trace.push([this.now, ...event]);
  }

  /** Fires timers until `main` has ended, and checks the leases whenever nothing is due. */
  async run() {
    let ended = false;
    const main = this.main().finally(() => (ended = true));
    main.catch(() => {});
    for (await flush(); !ended; await flush()) {
      if (this.timers.nextAt > this.timers.now) {
        // The holder may replace an overdue timer with one of the shortest delay.
        const settled = this.timers.nextAt > this.timers.now + 1;
        this.checkAllWork({ timersHaveRun: settled && this.timers.now > this.timersLateUntil });
        this.timers.now = Math.max(this.timers.nextAt, this.timers.now + this.tickMs);
      }
      this.timers.fireNext();
    }
    await main;
  }

  sleep(ttls) {
    return new Promise((resolve) => this.timers.add(resolve, ttls * this.ttlMs));
  }

  // The properties.

  require(ok, rule, { grant: { key, epoch, end } }) {
    if (!ok) {
      throw new Error(`${rule}: key ${key}, epoch ${epoch}, ends at ${end}, now ${this.now}`);
    }
  }

  /** Returns how long the client says that the lease is held, or undefined if it is not. */
  check(held) {
    const { lease, grant } = held;
    if (!lease.held) {
      this.require(held.ended || this.hasFaults, 'no lease is lost without a fault', held);
      held.ended ||= lease.toJSON().fenceReason !== 'lease_expired_locally';
      return undefined;
    }
    const { remainingMs } = lease;
    const freeAt = Math.max(grant.end, grant.grace);
    const covered = this.now + remainingMs + held.marginMs <= freeAt + roundingMs;
    this.require(covered, 'the key stays taken for a margin after the deadline', held);
    this.require(!held.ended, 'an ended lease is never held again', held);
    this.see('held through a session', grant.ownUntil < this.now);
    return remainingMs;
  }

  checkAllWork(when) {
    for (const held of this.leases.slice(-watched)) {
      this.checkWork(held, when);
    }
  }

  /** Also checks that work is told to stop at its deadline, even if the lease resumes. */
  checkWork(held, { timersHaveRun }) {
    if (held.ended && !held.signal) {
      return;
    }
    // remainingMs is rounded down, and a timer's delay is rounded up.
    const overdue = held.signal && this.now > held.deadline + 2;
    if (overdue && timersHaveRun) {
      this.require(held.signal.aborted, 'work is stopped at the deadline', held);
    }
    const remainingMs = this.check(held);
    if (remainingMs === undefined) {
      this.require(held.signal?.aborted ?? true, 'a check that fails stops the work', held);
      held.signal = undefined;
      return;
    }
    this.require(!overdue || held.signal.aborted, 'a late renewal does not hide a gap', held);
    this.see('resumption', this.now > held.deadline + 2);
    held.signal = held.lease.signal;
    this.require(!held.signal.aborted, 'work may run under a held lease', held);
    held.deadline = this.now + remainingMs;
  }

  checkRecovery(held) {
    this.check(held);
    if (held.ended) {
      this.require(!this.cluster.live(held.grant), 'an ended lease is not renewed', held);
    } else {
      this.require(held.lease.held, 'a lease is held again, or known to be lost', held);
      this.see('survivor', this.hasFaults);
    }
  }

  // The network.

  fetch = (url, init) =>
    new Promise((resolve) => {
      const path = url.slice(url.lastIndexOf('/') + 1);
      const body = JSON.parse(init.body);
      const { requestDelay, responseDelay, loss } = this.links[path];
      const transmit = (maxDelay, callback) => {
        if (this.random() >= loss) {
          this.timers.add(callback, this.random() * maxDelay * this.ttlMs);
        }
      };
      this.see('full batch', body.renewals?.length === 1000);
      this.log('send', path);
      transmit(requestDelay, () => {
        const data = this.serve(path, body);
        const deliver = () => init.signal.aborted || resolve(this.deliver(path, data));
        if (path === 'renew-batch' && this.faulty && this.random() < 0.15) {
          this.log('detach the batch, and lose the next ones');
          for (const { epoch } of body.renewals) {
            this.cluster.grants.get(epoch).detach();
          }
          this.links[path] = link(0, 0, 1);
          this.outdated.push(deliver);
        } else {
          transmit(responseDelay, deliver);
        }
      });
      if (this.faulty && this.random() < 0.05) {
        transmit(1, () => this.serve(path, body)); // a duplicate, which arrives much later
      }
    });

  serve(path, body) {
    const fails = this.faulty && this.random() < 0.05;
    let reason = fails && this.choose(['UNAVAILABLE', 'FORBIDDEN', 'OUTCOME_UNKNOWN']);
    if (this.rejectsReleases && releases.includes(path)) {
      reason = 'FORBIDDEN';
    }
    const applied = !reason || reason === 'OUTCOME_UNKNOWN';
    const data = applied && this.cluster.apply(path, body);
    this.log('serve', path, { ...body, request_id: undefined }, data, reason);
    return reason ? rejection(reason) : data;
  }

  deliver(path, data) {
    const held = this.leases.findLast(({ signal }) => signal);
    if (this.faulty && held && this.random() < (path === 'renew-session' ? 0.15 : 0.03)) {
      this.pause(held);
    }
    this.log('deliver', path, data);
    while (path === 'renew-session' && this.outdated.length > 0) {
      this.see('outdated response');
      this.timers.add(this.outdated.pop(), this.random() * 0.01 * this.ttlMs);
    }
    return { ok: !data.error, headers: noHeaders, text: async () => JSON.stringify(data) };
  }

  // The application and the other clients.

  async main() {
    const client = new Client(['http://a', 'http://b'], {
      fixedEndpoints: true,
      timeoutMs: 3 * this.ttlMs,
      clock: () => this.now,
      fetch: this.fetch,
      onWarning: () => {},
    });
    // Each holder has a session of its own.
    this.holders = [this.ttlMs, Math.max(100, this.ttlMs / 2)].map((ttlMs) => {
      const marginMs = ttlMs * this.marginShare;
      return { ttlMs, marginMs, holder: new Holder(client, { owner: 'me', ttlMs, marginMs }) };
    });
    for (let key = 0; key < this.keys; key++) {
      this.call(this.acquire(String(key)));
    }
    this.faulty = this.hasFaults && !this.crowded;
    await this.sleep(this.random());

    this.faulty = this.hasFaults;
    for (let events = 20 + 40 * this.random(); events > 0; events--) {
      this.randomEvent();
      await this.sleep(this.random() / 5);
      for (const held of this.leases.slice(0, -watched)) {
        this.check(held);
      }
    }

    this.faulty = false;
    this.links = linksOf(paths, healthy);
    this.cluster.forbidden.clear();
    assert.deepEqual((await Promise.all(this.calls)).filter(Boolean), []);
    await this.sleep(3);
    for (const held of this.leases) {
      this.checkRecovery(held);
    }
  }

  /** Keeps any error of the call that is not a LeaseError. */
  call(promise) {
    this.calls.push(promise.catch((error) => !(error instanceof LeaseError) && error));
  }

  async acquire(key) {
    const { holder, ttlMs, marginMs } = this.holders[!this.crowded && this.random() < 0.15 ? 1 : 0];
    // atLeastMs makes the first TTL longer than the later ones.
    const atLeastMs = this.choose([0, 0, 0, Math.min(maxTTLMs, 2 * ttlMs)]);
    const lease = await holder.acquire(key, { atLeastMs });
    this.leases.push({ lease, marginMs, grant: this.cluster.grants.get(String(lease.epoch)) });
  }

  randomEvent() {
    const key = String(Math.floor(this.random() * this.keys));
    const active = this.leases.filter(({ ended }) => !ended);
    const held = this.choose(active);
    const n = this.random() * (this.faulty ? 100 : 35);
    if (n < 25 || !held) {
      this.log('acquire', key);
      this.call(this.acquire(key));
    } else if (n < 32) {
      this.log('release', held.grant.key);
      held.ended = true;
      this.call(held.lease.release());
    } else if (n < 35) {
      this.log('renew', held.grant.key);
      this.call(held.lease.renew());
    } else if (n < 60) {
      this.changeNetwork();
    } else if (n < 68) {
      this.pause(held);
    } else if (n < 72) {
      // Another process, which has the same owner name.
      const twin = { key, owner: 'me', ttl_ms: this.ttlMs / 2, request_id: this.now };
      this.see('takeover', !this.cluster.acquire(twin).error);
    } else {
      this.disturb(held.grant, active);
    }
  }

  changeNetwork() {
    const faulty = [link(0.3, 0.3, 0.2), link(0.01, 1), link(0.01, 1, 0.5), link(0, 0, 1)];
    const next = this.choose([healthy, healthy, ...faulty]);
    const affected = this.choose([
      paths,
      renewals,
      releases,
      ['acquire'],
      ['open-session'],
      ['renew-session'],
    ]);
    const changes = linksOf(affected, next);
    this.log('network', changes);
    this.links = { ...this.links, ...changes };
  }

  /** Stops the process, often until just after a deadline. */
  pause({ lease, marginMs }) {
    this.checkAllWork({ timersHaveRun: false });
    const justTooLong = lease.remainingMs + this.random() * marginMs;
    const ms = this.choose([justTooLong, (this.random() * this.ttlMs) / 2]);
    if (this.random() < 0.5) {
      this.log('block', ms);
      this.timers.now += ms;
    } else {
      this.log('suspend', ms);
      this.suspendedMs += ms;
      this.timersLateUntil = this.timers.now + maxSleepMs + this.tickMs;
    }
    // The application runs before any timer. Its check would stop the work, so it does not always.
    if (this.random() < 0.5) {
      for (const held of this.leases) {
        this.check(held);
      }
    }
  }

  disturb(grant, active) {
    const kind = this.choose(['detach', 'detach all', 'evict', 'free', 'acknowledge', 'forbid']);
    this.log(kind, grant.key);
    if (kind === 'detach all') {
      for (const held of active) {
        held.grant.detach();
      }
    } else if (kind === 'evict') {
      grant.revoke(grant.end);
    } else if (kind === 'forbid') {
      grant.detach();
      this.cluster.forbidden.add(grant); // so the holder does not learn when the lease has expired
    } else if (kind === 'free') {
      grant.grace = Math.max(grant.grace, grant.end);
      grant.revoke(this.now);
    } else {
      const { session } = grant;
      grant.detach();
      if (session && kind === 'acknowledge') {
        session.acknowledged = session.detached.length; // so the holder never sees the detachment
      }
    }
  }
}

const noHeaders = new Headers();

/** Lets all pending promise callbacks run. */
const flush = () => new Promise(setImmediate);

/** Returns the trace of a seed, and adds the interesting states that it has reached to `seen`. */
async function runSeed(seed, seen = new Set()) {
  const world = new World(seed, seen);
  const { timers } = world;
  const real = { ...realTime };
  const { random } = Math;
  const { stackTraceLimit } = Error;
  Object.assign(realTime, {
    now: () => timers.now,
    setTimeout: (callback, ms) => timers.add(callback, ms >= 1 ? ms : 1),
    setInterval: (callback, ms) => timers.add(callback, ms, ms),
    clearTimeout: (timer) => timers.clear(timer),
    clearInterval: (timer) => timers.clear(timer),
  });
  Math.random = generator(~seed); // the client's jitter
  Error.stackTraceLimit = process.env.SEED ? stackTraceLimit : 0; // they take much of the time
  try {
    await world.run();
    return world.trace;
  } catch (cause) {
    throw new Error(`SEED=${seed}: ${cause.message}`, { cause });
  } finally {
    Object.assign(realTime, real);
    Math.random = random;
    Error.stackTraceLimit = stackTraceLimit;
    if (process.env.SEED === String(seed)) {
      for (const event of world.trace) {
        console.log(JSON.stringify(event));
      }
    }
  }
}

test('holders match the model', async () => {
  if (process.env.SEED) {
    await runSeed(Number(process.env.SEED));
    return;
  }
  const seen = new Set();
  for (let seed = 0; seed < seeds; seed++) {
    await runSeed(seed, seen);
  }
  assert.deepEqual([...seen].sort(), [
    'carried release',
    'expired session',
    'full batch',
    'gap',
    'held through a session',
    'outdated response',
    'repeated acquire',
    'resumption',
    'several pages',
    'survivor',
    'takeover',
  ]);
});

test('a seed reproduces', async () => {
  assert.deepEqual(await runSeed(2), await runSeed(2));
});
