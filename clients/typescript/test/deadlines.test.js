// A lease counts from when its request was sent, on a clock that includes a suspend. These tests
// need no cluster.
//
// A holder that counted from the response would outlast its lease by the response's delay. A new
// call that starts or extends a lease needs a row in both tables.

import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import os from 'node:os';
import test from 'node:test';
import { Client, Holder } from 'leasenode';
import { simulate } from './simulate.js';

const ttlMs = 10_000;
const marginMs = 2000;
const delayMs = 1000; // of each response; less than the margin, so that a holder keeps its lease

const sleep = (ms) =>
  new Promise((resolve) => {
    setTimeout(resolve, ms);
  });
const failure = (reason, fields) => ({ error: { reason, message: '', metadata: {}, ...fields } });

/** What can happen to the first attempt at each path. With undefined, it is served like any other. */
const firstAttempts = {
  'one attempt': undefined,
  retry: () => failure('UNAVAILABLE'),
  hedge: () => new Promise(() => {}),
};

/** A cluster with one key. It applies a request immediately, and responds after `delayMs`. */
class SlowCluster {
  /** By path: when the first attempt that was served has arrived. */
  servedAt = new Map();
  #attempted = new Set();
  #leaseUntil = 0;
  #sessionUntil = 0;
  #attached = false;

  /** Another owner has the key until `freeAt`. */
  constructor(firstAttempt, { freeAt = 0, sessions = true } = {}) {
    Object.assign(this, { firstAttempt, freeAt, sessions });
  }

  get remainingMs() {
    return Math.max(this.#leaseUntil, this.#attached ? this.#sessionUntil : 0) - performance.now();
  }

  respond = async (_, attempt) => {
    const isFirst = !this.#attempted.has(attempt.path);
    this.#attempted.add(attempt.path);
    if (isFirst && this.firstAttempt) {
      return this.firstAttempt();
    }
    if (!this.servedAt.has(attempt.path)) {
      this.servedAt.set(attempt.path, attempt.at);
    }
    const response = await this.#apply(attempt);
    await sleep(delayMs);
    return response;
  };

  #apply(attempt) {
    switch (attempt.path) {
      case '/v1/acquire':
        return this.#acquire(attempt.wait_ms ?? 0);
      case '/v1/renew':
        return this.#renew(attempt);
      case '/v1/renew-batch':
        return {
          results: attempt.renewals.map((one) => ({ lease: this.#renew(one), changed: true })),
        };
      case '/v1/open-session':
      case '/v1/renew-session':
        return this.sessions ? this.#extendSession() : failure('FORBIDDEN');
      default:
        return failure('UNAVAILABLE');
    }
  }

  async #acquire(waitMs) {
    if (performance.now() < this.freeAt) {
      await sleep(Math.min(waitMs, this.freeAt - performance.now()));
    }
    if (performance.now() < this.freeAt) {
      const record = { ...this.#record(this.freeAt), owner: 'other' };
      return failure('LEASE_HELD', { record, queue_position: 1 });
    }
    this.#leaseUntil ||= performance.now() + ttlMs; // a retry gets the same grant
    return this.#record(this.#leaseUntil);
  }

  #renew({ session }) {
    this.#leaseUntil = performance.now() + ttlMs;
    this.#attached ||= session === '1';
    return this.#record(this.#leaseUntil);
  }

  #extendSession() {
    this.#sessionUntil = performance.now() + ttlMs;
    return {
      session: '1',
      owner: 'o',
      identity: '',
      ttl_ms: ttlMs,
      until_ms: this.#sessionUntil,
      remaining_ms: ttlMs,
      leases: '0',
      detachments: '0',
      acknowledged: '0',
      detached: [],
    };
  }

  #record(until) {
    return {
      key: 'k',
      owner: 'o',
      epoch: '1',
      lease_until_ms: until,
      remaining_ms: until - performance.now(),
      session: this.#attached ? '1' : '0',
      forgotten_at_epoch: '0',
      evicted: false,
      attributes: {},
      changed: true,
    };
  }
}

const request = { key: 'k', owner: 'o', ttlMs };
const renewal = { ...request, epoch: 1n };

for (const [name, path, call] of [
  ['acquire', '/v1/acquire', (client) => client.acquire(request)],
  ['waiting acquire', '/v1/acquire', (client) => client.acquire({ ...request, waitMs: Infinity })],
  ['renew', '/v1/renew', (client) => client.renew(renewal)],
  ['renewBatch', '/v1/renew-batch', (client) => client.renewBatch([renewal, renewal])],
  ['openSession', '/v1/open-session', (client) => client.openSession({ owner: 'o', ttlMs })],
  ['renewSession', '/v1/renew-session', (c) => c.renewSession({ session: 1n, owner: 'o' })],
]) {
  for (const [attempts, firstAttempt] of Object.entries(firstAttempts)) {
    test(`slow response reports when its request was sent: ${name}, ${attempts}`, async (t) => {
      const cluster = new SlowCluster(firstAttempt);
      const { client, run } = simulate(t, cluster.respond);
      await run(sleep(1000)); // so that the right answer is not 0
      for (const result of [await run(call(client))].flat()) {
        assert.equal(result.sentAt, cluster.servedAt.get(path));
      }
    });
  }
}

const acquire = (holder) => holder.acquire('k');
const waitFor = (holder) => holder.waitFor('k');
async function acquireAndRenew(holder) {
  const lease = await holder.acquire('k');
  await lease.renew();
  return lease;
}

// Each case must reach a path that matches `reaches`.
for (const { name, reaches, hold, renewal = 'automatic', ...options } of [
  { name: 'acquire', reaches: /acquire/, hold: acquire, renewal: 'manual' },
  { name: 'wait for a free key', reaches: /acquire/, hold: waitFor, renewal: 'manual' },
  {
    name: 'wait for a held key',
    reaches: /acquire/,
    hold: waitFor,
    renewal: 'manual',
    freeAt: 5000,
  },
  { name: 'manual renewal', reaches: /renew/, hold: acquireAndRenew, renewal: 'manual' },
  { name: 'automatic renewal', reaches: /renew-batch/, hold: acquire, sessions: false },
  { name: 'session', reaches: /renew-session/, hold: acquire },
]) {
  for (const [attempts, firstAttempt] of Object.entries(firstAttempts)) {
    test(`slow response leaves the holder its margin: ${name}, ${attempts}`, async (t) => {
      const cluster = new SlowCluster(firstAttempt, options);
      const { client, run } = simulate(t, cluster.respond);
      const holder = new Holder(client, { owner: 'o', ttlMs, marginMs, renewal });
      t.after(() => {
        holder.close();
        // Let it clear its timers now. During the next test, Node's mock would remove other timers.
        return new Promise(setImmediate);
      });

      const lease = await run(hold(holder));
      lease.check();
      for (const end = performance.now() + 2 * ttlMs; performance.now() < end; ) {
        const limit = Math.max(0, cluster.remainingMs - marginMs);
        assert.ok(lease.remainingMs <= limit, `${lease.remainingMs} ms, want at most ${limit}`);
        await run(sleep(delayMs / 4));
      }
      assert.match([...cluster.servedAt.keys()].join(' '), reaches);
      assert.equal(lease.held, renewal === 'automatic', 'held after two TTLs');
    });
  }
}

// In this time namespace, the machine has slept for a day. Before that, all clocks agree.
test('default clock is the time since boot after a suspend', (t) => {
  const unshare = ['--map-root-user', '--time', '--boottime=86400', '--fork'];
  if (spawnSync('unshare', [...unshare, 'true']).status !== 0) {
    t.skip('cannot create a time namespace');
    return;
  }
  const script = `
    const sinceBoot = () => 1000 * parseFloat(require('node:fs').readFileSync('/proc/uptime', 'utf8'));
    const { clock } = new (require('leasenode').Client)(['http://127.0.0.1:1']);
    const awake = Number(process.hrtime.bigint()) / 1e6;
    console.log(JSON.stringify([sinceBoot(), clock(), sinceBoot(), awake]));`;
  const output = execFileSync('unshare', [...unshare, process.execPath, '--eval', script], {
    cwd: new URL('..', import.meta.url),
    encoding: 'utf8',
  });
  const [before, reading, after, awake] = JSON.parse(output);
  const resolutionMs = 10;
  assert.ok(before - awake > 3_600_000, 'the suspend was not simulated');
  assert.ok(before - resolutionMs <= reading && reading <= after + resolutionMs, output);
});

// A time namespace cannot move the clock of a process that is already running.
test('default clock counts a suspend after its first reading', (t) => {
  if (process.platform === 'darwin') {
    t.skip('performance.now() includes a suspend');
    return;
  }
  const { clock } = new Client(['http://127.0.0.1:1']);
  const began = clock();
  const uptime = os.uptime();
  t.mock.method(os, 'uptime', () => uptime + 3600);
  assert.ok(clock() - began > 3_599_000);
});
