// The holder's session, with lost and reordered responses in simulated time. These tests need no
// cluster.
//
// About every 3.3 s, the holder sends a round of renewals. renewBatch renews standalone leases, and
// attaches them to the session. renewSession extends all attached leases.
//
// The cluster can detach a lease, for example to evict it. The holder must learn of that, or it
// would believe that the session still extends the lease. So renewSession reports the detached keys
// until the holder acknowledges them. For example, after a, b and c were detached:
//
//   { detachments: 3n, acknowledged: 1n, detached: ['b'] } // a is known, and c is on the next page
//
// The holder then checks each detached lease with a renewBatch.

import assert from 'node:assert/strict';
import test from 'node:test';
import { Holder, LeaseError, LostError, UnavailableError } from 'leasenode';
import { Grant } from '../dist/cjs/grant.js';
import { simulate } from './simulate.js';

const ttlMs = 10_000;
const windowMs = 8000; // the TTL minus the margin
const flush = () => new Promise(setImmediate);
const unavailable = new UnavailableError('down');
const sessionLost = new LeaseError('SESSION_LOST', 'lost');
const evicted = new LostError('evicted', { epoch: 1n, evicted: true, remainingMs: 1 });
const detachedA = { detachments: 1n, acknowledged: 0n, detached: ['a'] };
const keysOf = (items) => items.map(({ key }) => key);

/**
 * Script has a holder whose calls succeed at once, unless the test intercepts their method:
 *
 *   const [a] = await s.attach('a'); // acquires a key, and waits until it is in the session
 *   const call = await s.next('renewSession'); // advances the time to the next renewal
 *   await call.succeed(detachedA); // responds, with these fields instead of the defaults
 */
class Script {
  /** By method: a function that receives each call, and may respond to it. */
  on = {};
  #calls = [];

  constructor(t, options) {
    // This adds client, warnings, run and block. run(promise) advances the time until the promise
    // settles. The client's methods are replaced below, so it must never send a real request.
    Object.assign(this, simulate(t, assert.fail));
    let sessions = 0n;
    // By method: a function that builds a successful result from the request and further fields.
    const results = {
      acquire: (request, fields) => ({ ...request, epoch: 1n, ...fields }),
      release: (_, fields) => fields,
      forget: (_, fields) => fields,
      renewBatch: (batch, fields) =>
        batch.map((one) => ({ ...one, session: one.session ?? 0n, ...fields })),
      openSession: ({ owner }, fields) => ({ session: ++sessions, owner, ...fields }),
      renewSession: ({ acknowledged }, fields) => ({
        detachments: acknowledged,
        acknowledged,
        detached: [],
        ...fields,
      }),
    };
    for (const [method, result] of Object.entries(results)) {
      this.client[method] = (request) =>
        new Promise((resolve, reject) => {
          const sentAt = performance.now();
          const succeed = (fields) => {
            const defaults = { sentAt, remainingMs: ttlMs, forgottenAtEpoch: 0n };
            resolve(result(request, { ...defaults, ...fields }));
            return flush();
          };
          const fail = (error) => {
            reject(error);
            return flush();
          };
          const call = { method, request, sentAt, succeed, fail };
          this.#calls.push(call);
          const intercept = this.on[method];
          if (intercept) {
            intercept(call);
          } else {
            succeed();
          }
        });
    }
    this.holder = new Holder(this.client, { owner: 'o', ttlMs, ...options });
    t.after(() => this.holder.close());
  }

  calls(method) {
    return this.#calls.filter((call) => call.method === method);
  }
  lastCall(method) {
    return this.calls(method).at(-1);
  }
  sleep(ms) {
    return this.run(
      new Promise((resolve) => {
        setTimeout(resolve, ms);
      }),
    );
  }
  /** Leaves the later calls of a method without a response. */
  hang(method) {
    this.on[method] = () => {};
  }
  /** Fails the later calls of a method. */
  fail(method, error) {
    this.on[method] = (call) => call.fail(error);
  }

  /** Returns the next call of a method. It and later ones get no response. */
  next(method) {
    return this.run(
      new Promise((resolve) => {
        this.on[method] = resolve;
      }),
    );
  }

  acquire(...keys) {
    return this.run(Promise.all(keys.map((key) => this.holder.acquire(key))));
  }

  /** Acquires keys, and returns their leases once only the session extends them. */
  async attach(...keys) {
    const leases = await this.acquire(...keys);
    await this.sleep(7500); // two rounds: the first attaches the leases
    return leases;
  }

  /** Lets the next renewal of the session succeed, and returns it. */
  async renewal(fields) {
    const call = await this.next('renewSession');
    await call.succeed(fields);
    return call;
  }
}

/** Checks that `call` is the latest to have extended the lease: its window began at that send. */
function assertCountsFrom(lease, call) {
  assert.equal(lease.remainingMs, Math.max(0, call.sentAt + windowMs - performance.now()));
}

test('holder at rest sends one request per interval, and visits no lease', async (t) => {
  const s = new Script(t);
  const signals = (await s.attach('a', 'b')).map(({ signal }) => signal);
  const fence = t.mock.method(Grant.prototype, 'refreshFence');
  await s.sleep(27_500); // 35 s in total, which is ten rounds
  assert.equal(s.calls('openSession').length, 1);
  assert.equal(s.calls('renewBatch').length, 1);
  assert.equal(s.calls('renewSession').length, 10);
  assert.equal(fence.mock.callCount(), 0);
  assert.ok(signals.every(({ aborted }) => !aborted));
});

// A session opens once a lease is an eighth of an interval old, or 417 ms. These last 400 ms.
test('short locks open no session, even if they overlap', async (t) => {
  const s = new Script(t);
  let previous;
  for (let i = 0; i < 25; i++) {
    const [lease] = await s.acquire(`k${i}`);
    await previous?.release();
    previous = lease;
    await s.sleep(400);
  }
  assert.deepEqual(s.calls('openSession'), []);
});

test('quota on sessions ends no lease, and opening is retried once per round', async (t) => {
  const s = new Script(t);
  s.fail('openSession', new LeaseError('EXHAUSTED', 'quota'));
  const [{ signal }] = await s.acquire('a');
  await s.sleep(20_000);
  assert.equal(signal.aborted, false);
  assert.equal(s.calls('openSession').length, 6);
  assert.equal(s.warnings.length, 1);
  s.on = {}; // calls succeed again
  await s.renewal();
});

test('session loss renews in key order', async (t) => {
  const s = new Script(t);
  await s.attach('c', 'a', 'b');
  s.fail('renewSession', sessionLost);
  assert.deepEqual(keysOf((await s.next('renewBatch')).request), ['a', 'b', 'c']);
});

test('session keeps a lease at a latency of half the TTL', async (t) => {
  const s = new Script(t);
  const [{ signal }] = await s.attach('a');
  const latencyMs = (call) => Math.min(5000, 2000 + call.sentAt / 10); // grows to 5 s
  s.on.renewSession = (call) => setTimeout(call.succeed, latencyMs(call));
  await s.sleep(60_000);
  assert.equal(signal.reason, undefined);
});

test('renewal that did not attach a lease leaves it standalone', async (t) => {
  const s = new Script(t);
  const [a] = await s.acquire('a');
  const attach = await s.next('renewBatch');
  await attach.succeed({ session: 0n });
  await s.renewal();
  assertCountsFrom(a, attach);
});

test('renewal counts only for its own grant', async (t) => {
  const s = new Script(t);
  for (const other of [{ epoch: 2n }, { owner: 'other' }]) {
    s.on.renewBatch = (call) => call.succeed(other);
    const [lease] = await s.acquire(Object.keys(other)[0]);
    await s.sleep(windowMs);
    assert.equal(lease.remainingMs, 0);
  }
});

test('detached lease keeps only its earlier time, and the others are extended', async (t) => {
  const s = new Script(t);
  const [a, b] = await s.attach('a', 'b');
  const before = await s.renewal();
  s.hang('renewBatch');

  // The holder learns that a is detached, and immediately asks about it in a batch.
  const report = await s.renewal(detachedA);
  const check = s.lastCall('renewBatch');
  assert.deepEqual(keysOf(check.request), ['a']);
  assert.equal(check.sentAt, report.sentAt);

  // While that batch is open, the session extends only b.
  const later = await s.renewal({ detachments: 1n });
  assert.equal(later.request.acknowledged, 1n);
  assertCountsFrom(a, before);
  assertCountsFrom(b, later);

  // The batch reveals an eviction.
  await check.fail(evicted);
  assert.throws(() => a.check(), { fenceCause: 'evicted' });
  assert.deepEqual((await s.renewal()).request.releases, [], 'its work may still be running');
});

test('attachment that arrives after its detachment does not count', async (t) => {
  const s = new Script(t);
  const [a] = await s.acquire('a');
  const attach = await s.next('renewBatch');
  await s.renewal(detachedA);
  await attach.succeed();
  assertCountsFrom(a, attach);
  // The batch that was sent after the detachment does attach the lease. A repeated report of the
  // same detachment must not undo that.
  await s.lastCall('renewBatch').succeed();
  assertCountsFrom(a, await s.renewal(detachedA));
});

test('reordered results neither shorten a lease nor repeat a detachment', async (t) => {
  const s = new Script(t);
  const [, b] = await s.attach('a', 'b', 'c');
  const older = await s.next('renewSession');
  const newer = await s.renewal(detachedA);
  await older.succeed();
  assertCountsFrom(b, newer);
  await s.renewal({ detachments: 2n, acknowledged: 0n, detached: ['a', 'c'] });
  // The first batch has attached the leases. Although a was reported twice, it gets one more batch.
  const laterBatches = s.calls('renewBatch').slice(1);
  assert.deepEqual(
    laterBatches.map(({ request }) => keysOf(request)),
    [['a'], ['c']],
  );
  // A count of 3 would skip the next detachment.
  assert.equal((await s.next('renewSession')).request.acknowledged, 2n);
});

// Three detachments arrive one per response. Until all are known, any lease could be among them.
test('pages extend no lease until the last', async (t) => {
  const s = new Script(t);
  const [a, b] = await s.attach('a', 'b');
  const before = await s.renewal();
  s.hang('renewBatch');
  const first = await s.renewal({ detachments: 3n, detached: ['x'] });
  await s.lastCall('renewSession').succeed({ detachments: 3n, detached: ['y'] });
  assertCountsFrom(b, before);
  const last = s.lastCall('renewSession');
  assert.equal(last.request.acknowledged, 2n);
  assert.equal(last.sentAt, first.sentAt);
  await last.succeed({ detachments: 3n, detached: ['a'] });
  assertCountsFrom(a, before);
  assertCountsFrom(b, last);
  assert.equal(s.lastCall('renewSession'), last);
  assert.deepEqual(keysOf(s.lastCall('renewBatch').request), ['a']);
});

// Each response takes 100 ms, delivers one key, and announces two more. A renewal counts once all
// the detachments that it announced are known, even if there are newer ones by then.
test('steady stream of detachments does not starve the session', async (t) => {
  const s = new Script(t);
  const [a] = await s.attach('a');
  const { signal } = a;
  s.on.renewSession = (call) =>
    setTimeout(call.succeed, 100, { detachments: call.request.acknowledged + 3n, detached: ['x'] });
  await s.sleep(3 * ttlMs);
  assert.equal(signal.reason, undefined);
  assert.ok(a.remainingMs <= windowMs - 300, 'an extension waits for three pages');
});

test('page does not read the clock for each lease that awaits its renewal', async (t) => {
  const s = new Script(t);
  const keys = Array.from({ length: 1000 }, (_, i) => `k${i}`);
  await s.attach(...keys);
  s.hang('renewBatch');
  const first = await s.next('renewSession');
  const clock = t.mock.method(s.client, 'clock');
  await first.succeed({ detachments: 2000n, detached: keys });
  assert.ok(clock.mock.callCount() < 20, `${clock.mock.callCount()} readings`);
});

test('page without progress is retried after a delay', async (t) => {
  const s = new Script(t);
  await s.attach('a');
  const stuck = await s.renewal({ detachments: 1n });
  assert.equal(s.lastCall('renewSession'), stuck);
  assert.ok((await s.next('renewSession')).sentAt <= stuck.sentAt + 1000);
});

test('detachment reaches every grant of its key', async (t) => {
  const s = new Script(t);
  const leases = await s.attach('a', 'a', 'a');
  await leases.pop().release();
  const before = await s.renewal();
  s.hang('renewBatch');
  await s.renewal(detachedA);
  leases.forEach((lease) => assertCountsFrom(lease, before));
});

// There are three ways to lose a session. A foreign acknowledgement is one that this holder did not
// send, so it can no longer learn which keys were detached.
for (const [name, end] of Object.entries({
  'lost session': (_, call) => call.fail(sessionLost),
  'session with a foreign acknowledgement': (_, call) =>
    call.succeed({ detachments: 3n, acknowledged: 2n, detached: ['c'] }),
  'session of a replaced cluster': (s, call) => {
    Object.defineProperty(s.client, 'clusterId', { value: 'restored' });
    return call.succeed();
  },
})) {
  test(`${name} is replaced, and its late results are ignored`, async (t) => {
    const s = new Script(t);
    const [a] = await s.attach('a');
    // Process one detachment, to see later that the new session counts from 0 again.
    await s.renewal(detachedA);
    const before = await s.renewal(detachedA);

    // Lose the session while one of its renewals is open, and so is a batch that attaches b.
    const [b] = await s.acquire('b');
    s.hang('renewBatch');
    const late = await s.next('renewSession');
    const attach = s.lastCall('renewBatch');
    await end(s, await s.next('renewSession'));
    assert.deepEqual(keysOf(s.lastCall('renewBatch').request), ['a', 'b']);

    // The late renewal must extend nothing, and the batch must extend b without attaching it.
    await late.succeed();
    await attach.succeed();
    const { request } = await s.renewal();
    assert.equal(request.session, 2n);
    assert.equal(request.acknowledged, 0n);
    assertCountsFrom(a, before);
    assertCountsFrom(b, attach);

    s.on = {}; // calls succeed again
    await s.sleep(2 * ttlMs);
    assert.ok(a.held && b.held);
  });
}

test('sessions that are lost repeatedly cause neither a fence nor a hot loop', async (t) => {
  const s = new Script(t);
  s.fail('renewSession', sessionLost);
  const [{ signal }] = await s.acquire('a');
  await s.sleep(30_000);
  assert.equal(signal.aborted, false);
  assert.ok(s.calls('openSession').length <= 10);
  assert.ok(s.calls('renewBatch').length <= 20);
});

for (const { error, fenceCause } of [
  { error: unavailable, fenceCause: 'unreachable' },
  { error: new LeaseError('FORBIDDEN', 'no'), fenceCause: 'rejected' },
]) {
  test(`session that gets ${error.reason} fences each lease at its deadline, and can resume it`, async (t) => {
    const reports = [];
    const s = new Script(t, {
      onRenewalError: (reported, leases) => reports.push([reported, keysOf(leases)]),
    });
    const [a, b] = await s.attach('a', 'b');
    const { sentAt } = await s.renewal();
    const fencedAfter = [];
    [a, b].forEach(({ signal }) =>
      signal.addEventListener('abort', () => fencedAfter.push(performance.now() - sentAt)),
    );
    s.fail('renewSession', error);
    await s.sleep(500);
    await b.renew(); // so that its deadline is 500 ms after that of a
    await s.sleep(windowMs);
    assert.deepEqual(fencedAfter, [windowMs, windowMs + 500]);
    assert.throws(() => a.check(), { fenceCause, cause: error });
    assert.deepEqual(reports[0], [error, ['a', 'b']]);
    await s.renewal();
    assert.ok(a.held && b.held);
  });
}

test('session that gets no response aborts the signals exactly at its deadline', async (t) => {
  const s = new Script(t);
  const [{ signal }] = await s.attach('a');
  await s.renewal();
  await s.sleep(windowMs - 10);
  assert.equal(signal.aborted, false);
  await s.sleep(10);
  assert.equal(signal.aborted, true);
});

test('run with reacquire restarts its work when the session resumes', async (t) => {
  const s = new Script(t);
  let runs = 0;
  s.hang('renewSession');
  // The first run waits until it is fenced, and the second returns at once.
  const work = (signal) => {
    runs++;
    if (runs > 1) {
      return undefined;
    }
    return new Promise((resolve) => {
      signal.addEventListener('abort', resolve);
    });
  };
  const done = s.holder.run('a', work, { reacquire: true });
  await s.sleep(12_000);
  await s.renewal();
  await s.run(done);
  assert.equal(runs, 2);
  assert.equal(s.calls('acquire').length, 1);
});

// s.block moves the clock to the deadline without running timers. The response resumes the lease,
// but the work must still learn that it was not held for a moment.
test('gap behind a blocked event loop is reported, although the response precedes the timer', async (t) => {
  const s = new Script(t);
  const [a] = await s.attach('a');
  const { signal } = a;
  const call = await s.next('renewSession');
  s.block(a.remainingMs);
  await call.succeed();
  assert.equal(signal.aborted, true);
  assert.equal(a.held, true);
});

// After a failed release, the session would keep that lease alive. So renewSession repeats
// ("carries") the release. Here b's release succeeds, and a's fails. Neither the success of an
// earlier renewal nor a failed renewal confirms the release of a.
test('failed release is carried until a renewal with it succeeds', async (t) => {
  const s = new Script(t);
  const [a, b] = await s.attach('a', 'b', 'c');
  const earlier = await s.next('renewSession');
  await b.release();
  s.fail('release', new LeaseError('FORBIDDEN', 'no'));
  await assert.rejects(a.release());
  await earlier.succeed();
  await (await s.next('renewSession')).fail(unavailable);
  assert.deepEqual((await s.renewal()).request.releases, [
    { key: 'a', owner: 'o', epoch: 1n, keepMs: 0 },
  ]);
  assert.deepEqual((await s.renewal()).request.releases, []);
});

test('release is carried with the rest of atLeastMs, even if the attachment is unconfirmed', async (t) => {
  const s = new Script(t);
  const a = await s.holder.acquire('a', { atLeastMs: 100_000 });
  await s.acquire('b');
  await s.next('renewBatch');
  s.fail('release', unavailable);
  await assert.rejects(a.release());
  const { request, sentAt } = await s.renewal();
  assert.deepEqual(
    request.releases.map(({ keepMs }) => keepMs),
    [101_000 - sentAt], // atLeastMs plus 1% for clock drift
  );
});

// The release must not overtake the hanging forget, which needs the lease.
test('carried release waits for a forget, until the lease ends', async (t) => {
  const s = new Script(t);
  const [a] = await s.attach('a', 'b');
  s.hang('forget');
  s.hang('release');
  void a.forget();
  void a.release();
  const carried = () => s.calls('renewSession').flatMap(({ request }) => keysOf(request.releases));
  await s.sleep(ttlMs / 2);
  assert.deepEqual(carried(), []);
  await s.sleep(ttlMs);
  assert.deepEqual(carried(), ['a']);
});

// k0 keeps the session alive. A renewal has room for 1,000 of the other 1,001 releases.
test('releases that do not fit take turns, and follow a success at once', async (t) => {
  const s = new Script(t);
  const [, ...leases] = await s.attach(...Array.from({ length: 1002 }, (_, i) => `k${i}`));
  s.fail('release', unavailable);
  await Promise.allSettled(leases.map((lease) => lease.release()));
  await s.next('renewSession');
  // That renewal carried k1 to k1000, and gets no response. The next carries k1001, and k1 to k999.
  assert.equal((await s.renewal()).request.releases[0].key, 'k1001');
  assert.deepEqual(keysOf(s.lastCall('renewSession').request.releases), ['k1000']);
});

test('session without leases is reused with its releases, or else left to expire', async (t) => {
  const s = new Script(t);
  const [a] = await s.attach('a');
  s.fail('release', unavailable);
  await assert.rejects(a.release());
  const [b] = await s.acquire('b');
  assert.deepEqual(keysOf((await s.renewal()).request.releases), ['a']);
  await assert.rejects(b.release());
  const renewals = s.calls('renewSession').length;
  await s.sleep(ttlMs);
  assert.equal(s.calls('renewSession').length, renewals);
  await s.acquire('c');
  assert.equal((await s.next('renewBatch')).request[0].session, 2n);
});

for (const method of ['openSession', 'renewSession']) {
  test(`last release cancels ${method}, and leaves no timer`, async (t) => {
    const s = new Script(t);
    const [a] = await s.acquire('a');
    const call = await s.next(method);
    await a.release();
    assert.ok(call.request.signal.aborted);
    await call.fail(unavailable);
    const clock = t.mock.method(s.client, 'clock');
    await s.sleep(ttlMs);
    assert.equal(clock.mock.callCount(), 0);
  });
}

// Ten of these huge keys fill a batch, so there are 33 batches.
test('batches fit into 1 MiB, at most 32 are open, and they do not delay the session', async (t) => {
  const s = new Script(t);
  await s.acquire(...Array.from({ length: 330 }, (_, i) => String(i).padEnd(85_000)));
  const first = await s.next('renewBatch');
  assert.equal(s.calls('renewBatch').length, 32);
  assert.equal(s.calls('renewSession').length, 1);
  assert.ok(keysOf(first.request).join().length < 2 ** 20);
  await first.succeed();
  await s.sleep(10);
  assert.equal(s.calls('renewBatch').length, 33);
});

for (const { state, respond, limit } of [
  { state: 'slow', respond: (call) => setTimeout(call.succeed, 2500), limit: 1 },
  {
    state: 'rejected',
    respond: (call) => call.fail(new LeaseError('EXHAUSTED', 'busy')),
    limit: 20,
  },
]) {
  test(`full batch that is ${state} does not amplify an overload`, async (t) => {
    const s = new Script(t);
    await s.acquire(...Array.from({ length: 1000 }, (_, i) => `k${i}`));
    s.on.renewBatch = respond;
    await s.sleep(ttlMs);
    assert.ok(s.calls('renewBatch').length <= limit, `${s.calls('renewBatch').length} batches`);
  });
}
