// The retry policy, in simulated time. These tests need no cluster.
//
// A test gives `simulate` a function that responds to each attempt, given its number from 0.
// Here the first attempt hangs, and all others succeed after 10 ms:
//
//   const { client, attempts, run } = simulate(t, (n) => (n === 0 ? never() : after(10)));
//   await run(client.get('k')); // advances the time until the call ends
//
// `attempts` has the body of each attempt, with its `node` and its send time `at`.
//
// A "hedge" is an extra attempt that is sent while a slow one is still open. Like a retry, it
// costs a token from a budget that all calls share. A node is "silent" if it hangs while another
// responds.
//
// A wait for a held key is a series of overlapping acquires, called "polls", which the leader keeps
// in the key's queue for `wait_ms` each. The second poll follows the first after only 10 ms.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import test from 'node:test';
import { Holder } from 'leasenode';
import { Budget } from '../dist/cjs/budget.js';
import { Connections } from '../dist/cjs/connections.js';
import { Limit } from '../dist/cjs/limit.js';
import { maxOpenCalls } from '../dist/cjs/semaphore.js';
import { simulate } from './simulate.js';

// The hedge delay before any latency is known, and the budget. See retry.ts and budget.ts in src.
const firstHedgeMs = 250;
const burst = 16;
const tokensPerSecond = 1;

const request = { key: 'k', owner: 'o', ttlMs: 10_000 };
const record = {
  key: 'k',
  owner: 'o',
  epoch: '1',
  lease_until_ms: 0,
  session: '0',
  forgotten_at_epoch: '0',
  evicted: false,
  attributes: {},
  remaining_ms: 10_000,
  changed: true,
};
const failure = (reason) => ({
  error: { reason, message: reason, metadata: {}, record, queue_position: 0 },
});
const never = () => new Promise(() => {});
/** Resolves to `body` after `ms`. The default is a success, for a single call or a batch of one. */
const after = (ms, body = { ...record, results: [{ lease: record, changed: true }] }) =>
  new Promise((resolve) => {
    setTimeout(() => resolve(body), ms);
  });

/** Keeps the client's holders from getting a session, so that they renew each lease separately. */
function preventSessions(client) {
  client.openSession = never;
}

// The first attempt succeeds after 9 s, and all hedges hang. The result must be that of the first
// attempt, and all attempts must then be canceled.
test('slow attempt stays open, and the lease counts from its own send time', async (t) => {
  const { client, attempts, run } = simulate(t, (n) => (n === 0 ? after(9000) : never()));
  assert.equal((await run(client.acquire(request))).sentAt, 0);
  assert.equal(attempts.length, 8); // the limit on the open attempts of a call
  assert.equal(new Set(attempts.map((attempt) => attempt.request_id)).size, 1);
  assert.ok(attempts.every(({ signal }) => signal.aborted));
});

test('hedge overtakes a silent node, which the next call avoids', async (t) => {
  const { client, attempts, run } = simulate(t, (n) => (n === 0 ? never() : after(10)));
  assert.equal((await run(client.acquire(request))).sentAt, firstHedgeMs);
  await run(client.get('k'));
  assert.deepEqual(
    attempts.map(({ node }) => node === attempts[1].node),
    [false, true, true],
  );
});

// All 100 calls are slow enough for a hedge, but there are tokens for only a few. They teach
// the client that 900 ms is normal, so the last call, of 800 ms, is not hedged.
test('hedges have a budget, and stop once the latency is known', async (t) => {
  const { client, attempts, run } = simulate(t, (_, { at }) => after(at < 900 ? 900 : 800));
  await run(Promise.all(Array.from({ length: 100 }, () => client.get('k'))));
  const sent = attempts.length;
  assert.ok(sent > 100 && sent <= 100 + burst, `${sent} attempts`);
  await run(client.get('k'));
  assert.equal(attempts.length, sent + 1);
});

// The first call is rejected instantly. If that counted as the usual latency, the second call,
// which takes 200 ms, would be hedged.
test('quick EXHAUSTED responses do not shorten the hedge delay', async (t) => {
  const { client, attempts, run } = simulate(t, (n) =>
    n === 0 ? failure('EXHAUSTED') : after(200),
  );
  await assert.rejects(run(client.get('k')), { reason: 'EXHAUSTED' });
  await run(client.get('k'));
  assert.equal(attempts.length, 2);
});

// 100 calls start at a node that hangs. All must succeed elsewhere, although there are only 16
// tokens at first.
test('hedges that win earn the tokens for all calls to leave a silent node', async (t) => {
  const { client, attempts, run } = simulate(t, (_, { node }) =>
    node === attempts[0].node ? never() : after(10),
  );
  await run(Promise.all(Array.from({ length: 100 }, () => client.get('k', { timeoutMs: 1000 }))));
});

// The hedge is rejected at 250 ms, while the first attempt may yet be granted. After LEASE_HELD,
// the call waits only one more hedge delay. EXHAUSTED says nothing about the key, so the call then
// waits until its timeout of 10 s.
for (const { rejection, firstMs, outcome } of [
  { rejection: 'LEASE_HELD', firstMs: 300, outcome: 'granted' },
  { rejection: 'LEASE_HELD', firstMs: 5000, outcome: 'LEASE_HELD' },
  { rejection: 'EXHAUSTED', firstMs: 5000, outcome: 'granted' },
  { rejection: 'EXHAUSTED', firstMs: 20_000, outcome: 'OUTCOME_UNKNOWN' },
]) {
  test(`hedge gets ${rejection} and the first attempt takes ${firstMs} ms: ${outcome}`, async (t) => {
    const { client, attempts, run } = simulate(t, (n) =>
      n === 0 ? after(firstMs) : failure(rejection),
    );
    const result = client.acquire(request).then(
      () => 'granted',
      ({ reason }) => reason,
    );
    assert.equal(await run(result), outcome);
    assert.equal(attempts.length, 2);
  });
}

// The hedge rejects the renewal, but the first attempt, which hangs, may still have applied it.
test('canceled attempt leaves the outcome of a batch item unknown', async (t) => {
  const { client, run } = simulate(t, (n) =>
    n === 0 ? never() : { results: [failure('EXHAUSTED')] },
  );
  assert.equal(
    (await run(client.renewBatch([{ ...request, epoch: 1n }])))[0].reason,
    'OUTCOME_UNKNOWN',
  );
});

// A poll is "overdue" if its response is over a second late. Here the first poll is granted after
// 6 s, and all others hang. Meanwhile the wait must try another node.
test('wait moves on from an overdue poll, but uses its grant', async (t) => {
  const { client, attempts, run } = simulate(t, (n) => (n === 0 ? after(6000) : never()));
  assert.equal((await run(client.acquire({ ...request, waitMs: Infinity }))).sentAt, 0);
  assert.notEqual(attempts[2].node, attempts[0].node);
});

// With this TTL, the second poll may last for many seconds. But the first is short, and soon
// overdue, which is enough to try another node.
test('wait leaves a silent node although its newest poll is not overdue', async (t) => {
  const { client, attempts, run } = simulate(t, (_, { node }) =>
    node === attempts[0].node ? never() : record,
  );
  const { sentAt } = await run(client.acquire({ ...request, ttlMs: 60_000, waitMs: Infinity }));
  assert.ok(sentAt < 1500, `${sentAt} ms`);
});

const waitForMany = (client, waitMs, length = 100) =>
  Array.from({ length }, (_, i) => client.acquire({ ...request, key: `k${i}`, waitMs }));

// Every response takes 7 s. Until a wait has a response, each further poll of it costs a token.
test('burst of waits on a slow cluster stays within the budget', async (t) => {
  const { client, attempts, run } = simulate(t, () => after(7000));
  await run(Promise.all(waitForMany(client, Infinity, maxOpenCalls)));
  assert.ok(
    attempts.length <= maxOpenCalls + burst + 7 * tokensPerSecond,
    `${attempts.length} attempts`,
  );
});

// Without a token, the second poll has to wait until the first returns, after 250 ms. The waiter
// then knows that it is queued, so later polls are free, and each starts before the last one ends.
test('queued waits overlap their polls with an empty budget', async (t) => {
  const { client, attempts, run } = simulate(t, (_, { wait_ms: ms }) =>
    after(ms, failure('LEASE_HELD')),
  );
  t.mock.method(Budget.prototype, 'enqueue', () => {});
  t.mock.method(Budget.prototype, 'dequeue', () => true);
  await run(Promise.allSettled(waitForMany(client, 10_000, maxOpenCalls)));
  const [, ...polls] = attempts.filter(({ key }) => key === `k${maxOpenCalls - 1}`);
  assert.ok(polls[0].at <= 260);
  for (let i = 1; i < 5; i++) {
    assert.ok(polls[i].at < polls[i - 1].at + polls[i - 1].wait_ms, `gap before poll ${i}`);
  }
});

test('all waits leave a silent node', async (t) => {
  const { client, attempts, run } = simulate(t, (_, { node }) =>
    node === attempts[0].node ? never() : after(10),
  );
  const granted = await run(Promise.all(waitForMany(client, Infinity)));
  assert.ok(granted.every(({ sentAt }) => sentAt < 5000));
});

// LEASE_HELD arrives after the unknown outcome, but answers the older poll. So the newer one may
// still have been granted.
test('late rejection does not hide the grant of a newer poll', async (t) => {
  const { client, run } = simulate(t, (n) => {
    if (n === 0) return after(2000, failure('LEASE_HELD'));
    if (n === 1) return failure('OUTCOME_UNKNOWN');
    return failure('UNAVAILABLE');
  });
  await assert.rejects(run(client.acquire({ ...request, waitMs: 5000 })), {
    reason: 'OUTCOME_UNKNOWN',
  });
});

// The latency grows from 3 s to 5 s. Two such round trips in a row would miss the deadline of 8 s.
test('overlapping renewals keep a lease at a latency of half the TTL', async (t) => {
  const { client, run } = simulate(t, (n, { at }) =>
    after(n === 0 ? 10 : Math.min(5000, 3000 + at / 10)),
  );
  preventSessions(client);
  const holder = new Holder(client, { owner: 'o', ttlMs: 10_000 });
  const { signal } = await run(holder.acquire('k'));
  await run(after(60_000));
  assert.equal(signal.reason, undefined);
  holder.close();
});

// Renewals hang, and all other requests succeed. At 6 s, the lease is still 2 s from its deadline.
test('stuck renewal is reported before the fence, and does not delay the release', async (t) => {
  const { client, run } = simulate(t, (_, { renewals }) => (renewals ? never() : record));
  preventSessions(client);
  const errors = [];
  const holder = new Holder(client, {
    owner: 'o',
    ttlMs: 10_000,
    onRenewalError: (error) => errors.push(error),
  });
  const lease = await run(holder.acquire('k'));
  await run(after(6000));
  assert.match(errors[0].message, /no response yet/);
  await run(lease.release({ timeoutMs: 100 }));
  holder.close();
});

for (const [name, start] of Object.entries({
  call: (client, signal) => client.get('k', { timeoutMs: Infinity, signal }),
  wait: (client, signal) => client.acquire({ ...request, waitMs: Infinity, signal }),
  watch: (client, signal) => client.watch({ key: 'k', signal }).next(),
})) {
  test(`${name} at the wrong port warns, with growing intervals`, async (t) => {
    const { client, warnings, run } = simulate(t, () => {
      // This is how Node.js fails if the server does not speak HTTP/1.
      throw new TypeError('fetch failed', { cause: { code: 'HPE_INVALID_CONSTANT' } });
    });
    const end = new AbortController();
    setTimeout(() => end.abort(), 19_000);
    await run(start(client, end.signal).catch(() => {}));
    assert.equal(warnings.length, 2); // a fixed interval of 5 s would give three
    assert.match(warnings[0], /unavailable for [56] s.*--api-addr/);
  });
}

const overQuota = (metadata) => ({ error: { ...failure('EXHAUSTED').error, metadata } });

// The first poll is rejected with a retry delay of 2 s, to which the client adds up to half as
// jitter.
test('wait pauses for the retry delay', async (t) => {
  const { client, attempts, run } = simulate(t, (n) =>
    n === 0 ? overQuota({ quota: 'waiters', retry_after_ms: '2000' }) : record,
  );
  await run(client.acquire({ ...request, waitMs: 60_000 }));
  assert.ok(attempts[1].at >= 2000 && attempts[1].at <= 3010, `retried at ${attempts[1].at}`);
});

// Waiting does not help against a quota of keys, so that rejection ends a wait. The first wait here
// still succeeds: its second poll is open when the first is rejected, and is then granted. All
// polls of the second wait are rejected.
test('key quota ends a wait, unless an open poll is granted', async (t) => {
  const { client, run } = simulate(t, (n) =>
    n === 1 ? after(100) : after(20, overQuota({ quota: 'keys' })),
  );
  await run(client.acquire({ ...request, waitMs: 600_000 }));
  await assert.rejects(run(client.acquire({ ...request, waitMs: 600_000 })), {
    reason: 'EXHAUSTED',
    retryAfterMs: 0,
  });
});

for (const method of ['acquire', 'waitFor']) {
  test(`${method} paces its retries during an overload, and keeps its request ID`, async (t) => {
    const { client, attempts, run } = simulate(t, (_, { at }) =>
      at < 5000 ? overQuota({ retry_after_ms: '100' }) : record,
    );
    const holder = new Holder(client, { owner: 'o', ttlMs: 600_000, marginMs: 1000 });
    await run(Promise.all(Array.from({ length: 50 }, (_, i) => holder[method](`k${i}`))));
    // Each of the 50 keys needs a rejected attempt and a successful one. That leaves 4 spare
    // tokens, and one retry per second of the overload, for all keys together.
    assert.ok(attempts.length <= 100 + 4 + 5 * tokensPerSecond, `${attempts.length} attempts`);
    assert.equal(new Set(attempts.map((attempt) => attempt.request_id)).size, 50);
    holder.close();
  });
}

// The leader holds session renewals back on purpose (they "linger"), so the client does not hedge
// them for 500 ms. This one takes 450 ms. That must not count as the usual latency either: the next
// call hangs, and is still hedged after firstHedgeMs.
test('session renewal that lingers is not hedged, and does not delay other hedges', async (t) => {
  const { client, attempts, run } = simulate(t, (n) => {
    if (n === 0) return after(450, failure('SESSION_LOST'));
    if (n === 1) return never();
    return record;
  });
  await assert.rejects(run(client.renewSession({ session: 1n, owner: 'o' })), {
    reason: 'SESSION_LOST',
  });
  assert.equal(attempts.length, 1);
  assert.equal((await run(client.get('k'))).sentAt, 450 + firstHedgeMs);
});

// A lease's forgottenAtEpoch, or "floor", must never decrease. Attempt 0 is the acquire. Of the
// renewals, attempt 1 is rejected, attempt 2 reports a floor of 1, and later ones report 0.
test('rejected renewal warns, and successful ones only raise the forgotten floor', async (t) => {
  const result = (n) =>
    n === 1
      ? failure('FORBIDDEN')
      : { lease: { ...record, forgotten_at_epoch: n === 2 ? '1' : '0' }, changed: true };
  const { client, warnings, run } = simulate(t, (n) => ({ ...record, results: [result(n)] }));
  preventSessions(client);
  const holder = new Holder(client, { owner: 'o', ttlMs: 10_000 });
  const lease = await run(holder.acquire('k'));
  await run(after(12_000));
  assert.equal(lease.forgottenAtEpoch, 1n);
  assert.deepEqual(warnings, ['cannot renew "k"; retrying: FORBIDDEN']);
  holder.close();
});

// atLeastMs keeps other owners from the key for that long, even after a release. So the holder asks
// the cluster for 60 s, but otherwise still goes by its TTL of 1 s.
test('atLeastMs lengthens the grant, but neither polls nor the local deadline', async (t) => {
  const { client, attempts, run } = simulate(t, (n) =>
    n === 0 ? never() : { ...record, remaining_ms: 60_000 },
  );
  const lease = await run(
    new Holder(client, { owner: 'o', ttlMs: 1000 }).waitFor('k', {
      atLeastMs: 60_000,
      waitMs: Infinity,
    }),
  );
  assert.equal(attempts[1].ttl_ms, 60_000);
  assert.equal(attempts[1].wait_ms, 250); // a quarter of the TTL
  assert.equal(lease.remainingMs, 800); // the TTL without the margin
  await run(lease.release());
  assert.equal(attempts[2].keep_ms, 60_600); // with 1% for clock drift
  assert.equal(lease.held, false);
});

test('run with reacquire fails when the permission for the key is revoked', async (t) => {
  const { client, run } = simulate(t, (n) => (n === 0 ? record : failure('FORBIDDEN')));
  const work = (signal) =>
    new Promise((resolve) => {
      signal.addEventListener('abort', resolve);
    });
  await assert.rejects(
    run(new Holder(client, { owner: 'o', ttlMs: 1000 }).run('k', work, { reacquire: true })),
    { reason: 'FORBIDDEN' },
  );
});

test('undefined waitMs waits without a limit', async (t) => {
  const { client, run } = simulate(t, (n) => (n === 0 ? failure('LEASE_HELD') : record));
  const holder = new Holder(client, { owner: 'o', ttlMs: 10_000 });
  assert.ok((await run(holder.waitFor('k', { waitMs: undefined }))).held);
  holder.close();
});

// A TTL of 1 s leaves 800 ms to work, so every grant that takes 900 ms is useless.
test('waitMs also limits a wait whose grants arrive too late', async (t) => {
  const { client, run } = simulate(t, () => after(900));
  for (const waitMs of [0, 5000]) {
    await assert.rejects(
      run(new Holder(client, { ttlMs: 1000 }).run('k', assert.fail, { waitMs })),
      { reason: 'LEASE_LOST' },
    );
  }
});

// 300 callers of one client wait for the same key. They queue inside the client, and only the first
// polls. The others must give up after their own 1 s, although the first waits for 9 s.
test('local waiters share polls, and each keeps its own time limit', async (t) => {
  const { client, attempts, run } = simulate(t, (_, { wait_ms: ms }) =>
    after(ms, failure('LEASE_HELD')),
  );
  const waits = Array.from({ length: 300 }, (_, i) =>
    client.acquire({ ...request, waitMs: i === 0 ? 9000 : 1000 }).catch(({ reason }) => reason),
  );
  assert.deepEqual(new Set(await run(Promise.all(waits.slice(1)))), new Set(['LEASE_HELD']));
  assert.ok(
    performance.now() < 1100 && attempts.length === 2,
    `${attempts.length} attempts in ${performance.now()} ms`,
  );
  await run(waits[0]);
});

// Two callers of one client wait for the same key. The first gives up at 200 ms, when it learns
// that the key is held. The second then polls, and must report that it has been waiting since the
// start.
test('next local waiter takes over with the time that it has waited', async (t) => {
  const { client, attempts, run } = simulate(t, (n) => {
    if (n === 0) return after(200, failure('LEASE_HELD'));
    if (n === 1) return never();
    return record;
  });
  const first = client.acquire({
    ...request,
    waitMs: Infinity,
    onWaiting: () => {
      throw new Error('enough');
    },
  });
  await run(
    Promise.all([
      assert.rejects(first, /enough/),
      client.acquire({ ...request, waitMs: Infinity }),
    ]),
  );
  assert.ok(attempts[2].waited_ms >= 200);
});

test('burst of acquires opens a limited number of requests, and does not delay renewals', async (t) => {
  const { client, attempts, run } = simulate(t, () => after(50));
  await run(
    Promise.all([
      ...Array.from({ length: 300 }, () => client.acquire(request)),
      client.renew({ ...request, epoch: 1n }),
    ]),
  );
  // At most 64 acquires are open at once, and the renewal does not count.
  assert.equal(attempts.filter(({ at }) => at === 0).length, 64 + 1);
});

// After the acquire, the cluster is unavailable until 5 s, and overloaded until 7 s. Only then can
// the release succeed.
test('release outlasts its caller, an outage and an overload, and shutdown waits for it', async (t) => {
  const { client, run } = simulate(t, (n, { at }) => {
    if (n === 0 || at > 7000) return record;
    if (at < 5000) return failure('UNAVAILABLE');
    return overQuota({ retry_after_ms: '100' });
  });
  const holder = new Holder(client);
  await run(holder.run('k', () => {}));
  assert.ok(performance.now() < 3100); // run waits only 3 s for the release
  assert.deepEqual(await run(holder.shutdown()), []);
  assert.ok(performance.now() > 7000);
});

// Each success gives 8 s. So the lease is held 7 s after a renewal, and fenced after 8.5 s. The
// second renewal resumes it, and the third is rejected.
test('manual lease lasts only while it is renewed', async (t) => {
  const { client, attempts, run } = simulate(t, (n) =>
    n < 3 ? after(10) : { results: [failure('LEASE_LOST')] },
  );
  const lease = await run(new Holder(client, { renewal: 'manual' }).acquire('k'));
  const { signal } = lease;
  await run(
    after(7000)
      .then(() => lease.renew())
      .then(() => after(7000)),
  );
  assert.equal(signal.aborted, false);
  await run(after(1500));
  assert.equal(signal.reason.fenceReason, 'lease_expired_locally');
  await run(lease.renew());
  lease.check();
  await run(after(11_000));
  assert.throws(
    () => lease.check(),
    { fenceReason: 'lease_expired_locally' },
    'only the cluster can report a loss',
  );
  await assert.rejects(run(lease.renew()), { reason: 'LEASE_LOST' });
  await assert.rejects(lease.renew(), { fenceReason: 'lease_lost' });
  assert.equal(attempts.length, 4);
});

// The three configured endpoints report the member d:1, and fail from 2 s on. The client makes no
// call before that.
test('idle client discovers members, and uses them only when all endpoints fail', async (t) => {
  const { client, attempts, run } = simulate(
    t,
    (_, { node, at }) =>
      node === 'd:1' || at < 2000
        ? { ...record, members: [{ id: 'n4', api_addr: 'd:1' }] }
        : failure('UNAVAILABLE'),
    { fixedEndpoints: false },
  );
  await run(after(2000).then(() => client.get('k')));
  // The call starts at 2 s, and tries only the three configured endpoints for 3 * 500 ms.
  assert.ok(attempts.find(({ node }) => node === 'd:1').at >= 3500);
  const before = attempts.length;
  await run(client.get('k'));
  assert.equal(attempts[before].node, 'd:1');
});

// The first poll is rejected at 20 ms, and the caller gives up. The second poll is already open by
// then, and is granted, so the holder has to release that lease.
test('wait that onWaiting ends with the HeldError releases the grant of its open poll', async (t) => {
  const { client, attempts, run } = simulate(t, (n) =>
    n === 0 ? after(20, failure('LEASE_HELD')) : after(50),
  );
  const holder = new Holder(client, { owner: 'o' });
  await assert.rejects(
    run(
      holder.waitFor('k', {
        onWaiting: (held) => {
          throw held;
        },
      }),
    ),
    { reason: 'LEASE_HELD' },
  );
  await run(holder.shutdown());
  assert.equal(attempts.at(-1).epoch, '1'); // only a release names an epoch here
});

// The caller gives up while its poll is open. An HTTP proxy may keep that poll open at the leader,
// which could still grant it. So the holder sends a poll of 1 ms that replaces it. For that, the
// new poll needs the same request ID, and a waited_ms at least as high.
test('canceled wait displaces its poll, which a proxy may keep open', async (t) => {
  const { client, attempts, run } = simulate(t, (n) => (n < 2 ? never() : failure('LEASE_HELD')));
  const holder = new Holder(client);
  const canceled = assert.rejects(holder.waitFor('k'));
  await run(after(100));
  await run(Promise.all([holder.shutdown(), canceled]));
  const [, poll, last] = attempts;
  assert.equal(last.request_id, poll.request_id);
  assert.equal(last.wait_ms, 1);
  assert.ok(last.waited_ms >= poll.waited_ms);
});

// The renewal is sent at 7 s, and returns at 11 s, after the TTL of 10 s. It is valid until 15 s.
test('manual renewal resumes a lease whose local end precedes the response', async (t) => {
  const { client, run } = simulate(t, (n) => {
    if (n === 0) return after(10); // the acquire
    if (n === 1) return after(4000); // the renewal
    return after(5000); // its hedges
  });
  const holder = new Holder(client, { owner: 'o', renewal: 'manual' });
  const lease = await run(holder.acquire('k'));
  await run(after(7000));
  await run(lease.renew());
  lease.check();
  holder.close();
});

// A call is canceled at 50 ms, but the cluster has granted it. The holder releases that lease in
// the background. An acquire right afterward must wait for that release, or it would get
// LEASE_HELD.
for (const method of ['acquire', 'waitFor']) {
  test(`acquire waits for the cleanup of a canceled ${method}`, async (t) => {
    let granted; // the request ID that holds the key
    const { client, run } = simulate(t, (_, { request_id: id }) => {
      if (!id) {
        // A release has no request ID.
        return after(100).finally(() => {
          granted = undefined;
        });
      }
      granted ??= id;
      return granted === id ? after(100) : failure('LEASE_HELD');
    });
    const holder = new Holder(client, { owner: 'o' });
    const controller = new AbortController();
    setTimeout(() => controller.abort(), 50);
    const canceled = holder[method]('k', { signal: controller.signal });
    const lease = await run(canceled.then(assert.fail, () => holder.acquire('k')));
    assert.ok(lease.held);
    holder.close();
  });
}

const renewAndHang = (_, lease) =>
  after(1000)
    .then(() => lease.renew())
    .then(never, never);
const lost = (fields) => ({
  error: { ...failure('LEASE_LOST').error, record: { ...record, ...fields } },
});

// The holder calls onHardDeadline for work that is still running shortly before another owner could
// start. With a TTL of 10 s and a margin of 2 s, that is 9 s after the last successful renewal, or
// at once if the key already has another owner. `seconds` lists the expected times of the calls,
// and `renewal` is the response to the renewal that renewAndHang sends at 1 s.
for (const { name, work, renewal, seconds } of [
  { name: 'hangs', work: never, seconds: [9] },
  {
    name: 'renews and then hangs',
    work: renewAndHang,
    renewal: { lease: record, changed: true },
    seconds: [10],
  },
  { name: 'is evicted', work: renewAndHang, renewal: lost({ evicted: true }), seconds: [9] },
  { name: 'is superseded', work: renewAndHang, renewal: lost({ epoch: '2' }), seconds: [1] },
  { name: 'stops within half of the margin', work: () => after(8900), seconds: [] },
  { name: 'has released its lease', work: (_, lease) => lease.release().then(never), seconds: [] },
]) {
  test(`hard deadline of work that ${name}`, async (t) => {
    const { client, run } = simulate(t, () => ({ ...record, results: [renewal] }));
    const calls = [];
    const holder = new Holder(client, {
      renewal: 'manual',
      onHardDeadline: () => calls.push(Math.floor(performance.now() / 100) / 10),
    });
    holder.run('k', work).catch(() => {});
    await run(after(15_000));
    assert.deepEqual(calls, seconds);
  });
}

// If a hedge succeeds on a new ("fresh") connection, the client takes its pooled connections for
// dead. It replaces the pool, at most every 5 s, and shortens the timeouts of long reads (polls and
// watches). Here a read starts between two such hedges. Its timeout must be shortened too, although
// it is too soon to replace the pool again. `began: Infinity` makes every read older than the
// hedge.
test('long reads end early even if the pool was just replaced', async () => {
  const connections = new Connections();
  const hedge = () => connections.served({ began: Infinity, fresh: true, graceMs: 1000 });
  hedge();
  const limit = new Limit(60_000);
  const reading = connections.longRead(limit, Promise.resolve());
  hedge();
  assert.ok(limit.leftMs <= 5000);
  await reading;
});

// The cluster would take a repeated request for a retry, and give both processes one grant.
test('processes with the same seed, time and process ID share no request ID', () => {
  const script = `
    Date.now = performance.now = () => 1;
    Object.defineProperty(process, 'pid', { value: 1 });
    const { Client } = require('../dist/cjs/index.js');
    const fetch = (_, { body }) => {
      require('node:fs').writeSync(1, JSON.parse(body).request_id);
      process.exit();
    };
    new Client(['http://a'], { fetch }).acquire(${JSON.stringify(request)});`;
  const options = { cwd: new URL('.', import.meta.url), encoding: 'utf8' };
  const requestId = () =>
    execFileSync(process.execPath, ['--random-seed=1', '-e', script], options);
  assert.notEqual(requestId(), requestId());
});
