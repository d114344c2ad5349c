// An application's tests may fake the time, but the cluster's leases still expire in real time.

import assert from 'node:assert/strict';
import { readFileSync, readdirSync } from 'node:fs';
import { createRequire } from 'node:module';
import test from 'node:test';

const require = createRequire(import.meta.url);
const realSetTimeout = setTimeout;

/** Evaluates the package again. */
function load() {
  for (const path of Object.keys(require.cache)) {
    delete require.cache[path];
  }
  return require('leasenode');
}

function mockTimers(t) {
  t.mock.timers.enable();
  t.mock.method(performance, 'now', () => 0);
}

/** Fakes globals as @sinonjs/fake-timers does, for Sinon, Jest and Vitest. */
function sinonTimers(t) {
  t.mock.method(performance, 'now', () => 0); // on the original too, for node:perf_hooks
  const clock = {};
  const timers = ['setTimeout', 'clearTimeout', 'setInterval', 'clearInterval'];
  for (const name of [...timers, 'queueMicrotask', 'performance']) {
    clock[`_${name}`] = globalThis[name];
    globalThis[name] = Object.assign(() => {}, { clock, now: () => 0 });
    t.after(() => {
      globalThis[name] = clock[`_${name}`];
    });
  }
}

/** Each of these returns the package, while the time is fake. */
const setups = {
  'node:test after the import': (t) => {
    const leasenode = load();
    mockTimers(t);
    return leasenode;
  },
  'node:test around the import, and again later': (t) => {
    t.mock.timers.enable();
    const leasenode = load();
    t.mock.timers.reset();
    new leasenode.Client(['http://a']);
    mockTimers(t);
    return leasenode;
  },
  'Sinon after the import': (t) => {
    const leasenode = load();
    sinonTimers(t);
    return leasenode;
  },
  'Sinon before the import': (t) => {
    sinonTimers(t);
    return load();
  },
};

/** Plays a node that grants every lease. */
function grant({ key, owner, ttl_ms: ttlMs }) {
  const response = {
    key,
    owner,
    epoch: '1',
    lease_until_ms: ttlMs,
    remaining_ms: ttlMs,
    session: '0',
    forgotten_at_epoch: '0',
    evicted: false,
    attributes: {},
    changed: true,
  };
  return { ok: true, headers: new Headers(), text: async () => JSON.stringify(response) };
}

for (const [name, setUp] of Object.entries(setups)) {
  test(`fake timers stop no renewal or timeout: ${name}`, async (t) => {
    const { Client, Holder, UnavailableError } = setUp(t);
    const { promise: renewed, resolve, reject } = Promise.withResolvers();
    const giveUp = realSetTimeout(reject, 10_000, new Error('no renewal'));
    t.after(() => giveUp.close());
    const fetch = async (url, { body }) => {
      if (url.includes('/renew')) {
        resolve();
      }
      return grant(JSON.parse(body));
    };
    let skippedMs = 0;
    const client = new Client(['http://a'], { fetch, clock: () => skippedMs, onWarning() {} });
    const holder = new Holder(client, { ttlMs: 300 });
    t.after(() => holder.close());
    await holder.acquire('k');
    skippedMs = 150; // a renewal is due, but only a timer can notice that
    await renewed;

    const refuse = () => Promise.reject(new TypeError('fetch failed'));
    const cutOff = new Client(['http://a'], { fetch: refuse, timeoutMs: 20, onWarning() {} });
    await assert.rejects(cutOff.get('k'), UnavailableError);
  });
}

// On macOS, no other clock would end a lease.
test('a clock that is fake during the import is not remembered', (t) => {
  sinonTimers(t);
  load();
  const { realTime } = require('../dist/cjs/realtime.js');
  assert.ok(realTime.now() > 0);
});

test('only realtime.ts uses the global timers and clocks', () => {
  const src = new URL('../src/', import.meta.url);
  const global =
    /(?<![.\w])((set|clear)(Timeout|Interval|Immediate)\(|queueMicrotask\(|performance\.|Date\.now|AbortSignal\.timeout)/;
  for (const file of readdirSync(src).filter((file) => file !== 'realtime.ts')) {
    const code = readFileSync(new URL(file, src), 'utf8').replace(/\/\*.*?\*\/|\/\/ [^\n]*/gs, '');
    assert.equal(global.exec(code)?.[0], undefined, file);
  }
});
