// Tests the holder against a real cluster, with a faulty client network and manual holder clocks.
//
// A ManualClock moves only when the test changes `clock.ms`, while the cluster keeps real time.
// `network.down` refuses connections, and `network.onResponse` runs before a response is delivered.
// `cluster.command` runs the CLI, and `eventually` polls until its function returns a truthy value.

import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import test, { after, before } from 'node:test';
import { promisify } from 'node:util';
import { FencedError, HeldError, Holder, LeaseError, LostError, UnavailableError } from 'leasenode';
import { Cluster, ManualClock, Network, eventually, testTimeoutMs } from './cluster.js';

const ttlMs = 10_000;
const marginMs = 2000;
const windowMs = ttlMs - marginMs; // how long a grant or a renewal lets the holder work

let cluster;
const holders = [];
before(async () => {
  cluster = await Cluster.start();
});
after(async () => {
  holders.forEach((holder) => holder.close());
  await cluster?.stop();
});

/** Returns a replica with its own network, and optionally a manual clock. */
function replica(owner, { ttl = ttlMs, clock, ...options } = {}) {
  const network = new Network(clock);
  const client = cluster.client({
    fetch: network.fetch,
    timeoutMs: testTimeoutMs,
    ...(clock && { clock: clock.now }),
  });
  const holder = new Holder(client, { owner, ttlMs: ttl, marginMs: ttl / 5, ...options });
  holders.push(holder);
  return { network, client, holder };
}

// Returns why the lease is not held, as "reason, cause", or undefined if it is held.
function fenceOf(lease) {
  try {
    lease.check();
    return undefined;
  } catch (error) {
    assert.ok(error instanceof FencedError);
    return `${error.fenceReason}, ${error.fenceCause}`;
  }
}

/** Waits until the cluster has ended the lease of a key. */
function awaitFree(key) {
  return eventually(
    `the lease of ${key} has ended`,
    async () => (await cluster.client().get(key)).remainingMs === 0,
  );
}

/** Returns the history of a key, such as ['acquire 1', 'release 1']. */
async function ops(key) {
  return (await cluster.client().history({ key })).items.map(({ op, epoch }) => `${op} ${epoch}`);
}

/** Reports whether a lease is lost: either the call or an earlier automatic renewal detects it. */
function isLost(error) {
  return (
    error instanceof LostError ||
    (error instanceof FencedError && error.fenceReason === 'lease_lost')
  );
}

test('lease is fenced exactly one margin before it expires', async (t) => {
  const clock = new ManualClock();
  const { holder, client } = replica('r1', { clock });
  const acquire = t.mock.method(client, 'acquire');
  const lease = await holder.acquire('deadline');
  assert.equal(lease.epoch, 1n);
  const left = lease.remainingMs;
  assert.equal(left, (await acquire.mock.calls[0].result).remainingMs - marginMs); // a retry gets less than the TTL
  assert.ok(left > windowMs / 2 && left <= windowMs, `${left}`);
  clock.ms += left - 1;
  lease.check();
  assert.equal(lease.held, true);
  clock.ms += 1;
  assert.match(fenceOf(lease), /^lease_expired_locally/);
  assert.equal(lease.remainingMs, 0);
  assert.ok((await client.get('deadline')).remainingMs > 0, 'the cluster still has the lease');
});

// Each response takes 1 s, and the first one is lost. The client's retry is thus sent 1 s later.
test('deadline is measured from the attempt that succeeded', async () => {
  const clock = new ManualClock();
  const { client, holder, network } = replica('r1', { clock });
  const began = clock.ms;
  network.onResponse = (sentAt) => {
    clock.ms = Math.max(clock.ms, sentAt + 1000); // network latency
    if (sentAt === began) {
      throw new TypeError('the response was lost by the test');
    }
  };
  const reply = await client.acquire({ key: 'sent', owner: 'r1', ttlMs });
  assert.equal(reply.sentAt, began + 1000, 'sentAt is the send time of the second attempt');
  assert.deepEqual(await ops('sent'), ['acquire 1'], 'the retry caused no second grant');
  assert.ok((await holder.acquire('sent/lease')).remainingMs <= windowMs - 1000);
});

test('key that looks like base64 is granted as it is', async () => {
  const { holder, client } = replica('r1');
  await holder.acquire('YWJj');
  assert.ok((await client.get('YWJj')).remainingMs > 0);
  assert.equal((await client.get('abc')).remainingMs, 0);
});

test('renewal keeps the epoch and moves the deadline', async () => {
  const clock = new ManualClock();
  const { holder } = replica('r1', { clock });
  const lease = await holder.acquire('renewal');
  clock.ms += 3000;
  assert.ok(lease.remainingMs <= windowMs - 3000);
  await lease.renew();
  assert.equal(lease.epoch, 1n);
  assert.ok(
    lease.remainingMs > windowMs - 100 && lease.remainingMs <= windowMs,
    `${lease.remainingMs}`,
  );
});

test('outage fences the lease at its deadline, and a successful renewal resumes it', async () => {
  const clock = new ManualClock();
  const { holder, network } = replica('r1', { clock });
  const lease = await holder.acquire('outage');
  const first = lease.signal;
  clock.ms += 5000;
  network.down = true;
  await assert.rejects(lease.renew({ timeoutMs: 100 }), UnavailableError);
  assert.equal(
    lease.held,
    true,
    'a cluster that cannot be reached ends nothing before the deadline',
  );
  clock.ms += 3500;
  assert.equal(fenceOf(lease), 'lease_expired_locally, unreachable');
  assert.equal(first.aborted, true);
  assert.equal(first.reason.reason, 'FENCED');
  network.down = false;
  await lease.renew({ timeoutMs: testTimeoutMs });
  assert.equal(lease.held, true, 'the epoch has not changed, so nobody else was the owner');
  assert.equal(first.aborted, true);
  assert.equal(lease.signal.aborted, false);
});

test('fence names a rejected renewal', async () => {
  const clock = new ManualClock();
  const { holder, client } = replica('r1', { clock });
  const lease = await holder.acquire('rejected');
  const rejection = new LeaseError('FORBIDDEN', 'the policy has changed');
  client.renewBatch = async () => [rejection];
  await assert.rejects(lease.renew(), rejection);
  clock.ms += windowMs;
  assert.throws(() => lease.check(), { fenceCause: 'rejected', cause: rejection });
});

test('renewal after expiry loses the lease permanently', async () => {
  const { holder, network } = replica('r1', { ttl: 500 });
  const lease = await holder.waitFor('lost');
  network.down = true;
  await awaitFree('lost');
  network.down = false;
  await assert.rejects(lease.renew({ timeoutMs: testTimeoutMs }), isLost);
  assert.equal(fenceOf(lease), 'lease_lost, expired');
  await assert.rejects(
    lease.renew(),
    (error) => error instanceof FencedError && error.fenceReason === 'lease_lost',
  );
});

test('takeover increments the epoch, and the former owner is rejected', async () => {
  const a = replica('r1', { ttl: 500 });
  const first = await a.holder.waitFor('takeover');
  a.network.down = true;
  await awaitFree('takeover');
  const second = await replica('r2').holder.acquire('takeover');
  assert.equal(second.epoch, first.epoch + 1n);
  assert.match(fenceOf(first), /^lease_expired_locally/);
  a.network.down = false;
  await assert.rejects(first.renew({ timeoutMs: testTimeoutMs }), isLost);
  assert.equal(fenceOf(first), 'lease_lost, superseded');
  second.check();
  await assert.rejects(
    replica('r3').holder.acquire('takeover'),
    (error) =>
      error instanceof HeldError &&
      error.record.owner === 'r2' &&
      error.record.epoch === second.epoch,
  );
});

// The first owner's clock stands still, so it never reaches its deadline, and both owners believe
// that they hold the key. Only the epoch (the fencing token) protects a resource in that case.
test('paused clock hides a takeover, but the cluster rejects the former owner', async () => {
  const a = replica('r1', { ttl: 500, clock: new ManualClock() });
  const first = await a.holder.waitFor('frozen');
  a.network.down = true;
  await awaitFree('frozen');
  const second = await replica('r2').holder.acquire('frozen');
  assert.equal(second.epoch, first.epoch + 1n);
  assert.equal(first.held, true, 'this is what the token is for');
  a.network.down = false;
  await assert.rejects(first.renew({ timeoutMs: testTimeoutMs }), isLost);
  assert.equal(first.held, false);
});

test('release fences the owner first, and frees the key immediately', async () => {
  const { holder } = replica('r1');
  const first = await holder.acquire('release');
  const released = first.release();
  assert.equal(fenceOf(first), 'lease_released, released', 'before the cluster knows');
  await released;
  const second = await replica('r2').holder.acquire('release');
  assert.equal(second.epoch, 2n);
  await first.release();
  await assert.rejects(
    first.renew(),
    (error) => error instanceof FencedError && error.fenceReason === 'lease_released',
  );
  second.check();
});

test('release fences the owner even if the request fails', async () => {
  const { holder, network } = replica('r1', { ttl: 1000 });
  const lease = await holder.waitFor('unreleased');
  network.down = true;
  await assert.rejects(lease.release({ timeoutMs: 100 }), { reason: 'OUTCOME_UNKNOWN' });
  assert.equal(fenceOf(lease), 'lease_released, released');
  await awaitFree('unreleased');
  assert.equal((await replica('r2').holder.acquire('unreleased')).epoch, lease.epoch + 1n);
});

test('grant that arrives after its deadline is released', async () => {
  const clock = new ManualClock();
  const { holder, network } = replica('r1', { clock });
  network.onResponse = () => {
    clock.ms += ttlMs;
  };
  await assert.rejects(holder.acquire('late'), LostError);
  const { epoch, remainingMs } = await cluster.client().get('late');
  assert.equal(epoch, 1n);
  assert.equal(remainingMs, 0);
  assert.equal((await replica('r2').holder.acquire('late')).epoch, 2n, 'nobody has to wait');
});

test('requests for one lease are serialized in call order', async () => {
  const { holder, client } = replica('r1', { clock: new ManualClock() });
  const lease = await holder.acquire('order');
  const steps = [];
  for (const method of ['renewBatch', 'release']) {
    const send = client[method].bind(client);
    client[method] = (...args) => {
      steps.push(method);
      return send(...args).finally(() => steps.push('done'));
    };
  }
  const results = await Promise.allSettled([
    lease.renew(),
    lease.renew(),
    lease.release(),
    lease.renew(),
  ]);
  assert.deepEqual(
    results.map(({ status }) => status),
    ['fulfilled', 'fulfilled', 'fulfilled', 'rejected'],
  );
  assert.deepEqual(steps, ['renewBatch', 'done', 'renewBatch', 'done', 'release', 'done']);
});

test('history filters by prefix and start index', async () => {
  const { holder } = replica('r1');
  for (const key of ['history/a', 'history/b']) await (await holder.acquire(key)).release();
  const { items } = await cluster.client().history({ prefix: 'history/' });
  assert.deepEqual(
    items.map(({ op, key }) => `${op} ${key}`),
    ['acquire history/a', 'release history/a', 'acquire history/b', 'release history/b'],
  );
  const rest = await cluster.client().history({ prefix: 'history/', fromIndex: items[2].index });
  assert.deepEqual(rest.items, items.slice(2));
});

// A forget declares that the key's data was erased. Its epoch, the "floor", stays in the record,
// where later owners see it as forgottenAtEpoch.
test('forget requires a held lease, and its floor persists', async () => {
  const clock = new ManualClock();
  const { holder } = replica('r1', { clock });
  const lease = await holder.acquire('forget');
  await lease.forget();
  assert.equal(lease.forgottenAtEpoch, 1n);
  clock.ms += windowMs;
  await assert.rejects(lease.forget(), FencedError);
  await lease.release();
  const next = await replica('r2').holder.acquire('forget');
  assert.equal(next.epoch, 2n);
  assert.equal(next.forgottenAtEpoch, 1n);
});

test('stall of the event loop counts as time: the first check after it throws', async () => {
  const ttl = 3000; // so that a busy machine does not fence the lease before the stall begins
  const lease = await replica('r1', { ttl }).holder.waitFor('stall');
  const { signal } = lease;
  const end = performance.now() + ttl;
  while (performance.now() < end) {
    // Block the event loop, as a long computation does.
  }
  assert.equal(signal.aborted, false, 'no timer could fire');
  assert.match(fenceOf(lease), /^lease_expired_locally/);
  assert.equal(signal.aborted, true);
});

test('run holds the key during the work, and then releases it', async () => {
  const { holder } = replica('r1', { ttl: testTimeoutMs });
  const result = await holder.run('run', async (signal, lease) => {
    assert.equal(signal.aborted, false);
    await assert.rejects(replica('r2').holder.acquire('run'), HeldError);
    return lease.epoch;
  });
  assert.equal(result, 1n);
  await assert.rejects(
    holder.run('run', () => {
      throw new Error('from the work');
    }),
    /from the work/,
  );
  assert.deepEqual(await ops('run'), ['acquire 1', 'release 1', 'acquire 2', 'release 2']);
});

// The work cuts the network, and makes a renewal due. When that renewal fails, onRenewalError moves
// the clock past the deadline, which fences the lease.
test('run aborts the work when fenced, waits for it, and reports the fence', async () => {
  const failures = [];
  const clock = new ManualClock();
  const onRenewalError = ({ reason }, [{ key }]) => {
    failures.push(`${key} ${reason}`);
    clock.ms += windowMs;
  };
  const { holder, client, network } = replica('r1', { clock, onRenewalError });
  const { renewBatch, release } = client; // they fail without retries
  client.renewBatch = (batch, options) =>
    renewBatch.call(client, batch, { ...options, timeoutMs: 1 });
  client.release = (options) => release.call(client, { ...options, timeoutMs: 1 });
  let ended = false;
  const run = holder.run('fence', async (signal, lease) => {
    network.down = true;
    clock.ms += windowMs / 2; // a renewal is due
    await new Promise((resolve) => {
      signal.addEventListener('abort', resolve);
    });
    assert.equal(lease.held, false);
    ended = true;
    throw new Error('stopped');
  });
  await assert.rejects(
    run,
    (error) =>
      error instanceof FencedError &&
      error.fenceCause === 'unreachable' &&
      error.cause.message === 'stopped',
  );
  assert.equal(ended, true);
  assert.ok(failures.includes('fence UNAVAILABLE'), failures.join(', '));
});

test('waiters are served in order, and see the current owner', async () => {
  const first = await replica('r1').holder.acquire('line');
  const positions = [];
  const second = replica('r2').holder.waitFor('line', {
    onWaiting: ({ record, queuePosition }) => positions.push([record.owner, queuePosition]),
  });
  await eventually('r2 waits', () => positions.length > 0);
  const third = replica('r3').holder.waitFor('line');
  await eventually('r3 waits', async () => (await cluster.client().waiters('line')).total === 2);
  assert.deepEqual(positions[0], ['r1', 1]);
  await first.release();
  const lease = await second;
  assert.equal(lease.epoch, 2n);
  assert.ok(lease.remainingMs > windowMs - 5000, 'it counts from the poll that was granted');
  await lease.release();
  assert.equal((await third).epoch, 3n);
});

test('canceled wait leaves the queue', async () => {
  const lease = await replica('r1').holder.acquire('cancel');
  const cancel = new AbortController();
  const { holder, network } = replica('r2');
  let polls;
  const onWaiting = () => {
    polls = [...network.pending];
    cancel.abort(new Error('enough'));
  };
  const wait = holder.waitFor('cancel', { signal: cancel.signal, onWaiting });
  await assert.rejects(wait, (error) => error.cause?.message === 'enough');
  assert.ok(
    polls.every((signal) => signal.aborted),
    'the polls are aborted immediately',
  );
  await eventually(
    'the line is empty',
    async () => (await cluster.client().waiters('cancel')).total === 0,
  );
  lease.check();
  await assert.rejects(holder.waitFor('cancel', { waitMs: 300 }), HeldError);
});

test('shutdown stops work and waits, and releases all leases', async () => {
  const { holder } = replica('r1');
  const lease = await holder.acquire('shutdown/lease');
  const began = new Promise((reportStart) => {
    const workUntilAborted = (signal) =>
      new Promise((endWork) => {
        signal.addEventListener('abort', endWork);
        reportStart();
      });
    holder.run('shutdown/run', workUntilAborted);
  });
  await began;
  const wait = assert.rejects(
    holder.waitFor('shutdown/lease'),
    (error) => error.reason === 'UNAVAILABLE' || error.reason === 'OUTCOME_UNKNOWN',
  );
  assert.deepEqual(await holder.shutdown(), []);
  await wait;
  assert.equal(lease.held, false);
  assert.equal((await cluster.client().get('shutdown/run')).remainingMs, 0);
  assert.equal((await ops('shutdown/lease')).at(-1), 'release 1');
  await assert.rejects(holder.acquire('shutdown/lease'), UnavailableError);
});

/** A TTL that no test outlasts. */
const longTtlMs = 600_000;

for (const method of ['acquire', 'waitFor']) {
  test(`${method} releases a grant whose response is canceled`, async () => {
    const { holder, network } = replica('r1', { ttl: longTtlMs });
    const cancel = new AbortController();
    network.onResponse = () => cancel.abort();
    await assert.rejects(
      holder[method](`abandoned/${method}`, {
        signal: cancel.signal,
        atLeastMs: longTtlMs,
        ...(method === 'waitFor' && { waitMs: longTtlMs }),
      }),
    );
    await holder.shutdown({ timeoutMs: testTimeoutMs });
    assert.deepEqual(await ops(`abandoned/${method}`), ['acquire 1', 'release 1']);
  });
}

test('release completes although its signal is aborted', async () => {
  const lease = await replica('r1', { ttl: longTtlMs }).holder.acquire('aborted');
  await assert.rejects(lease.release({ signal: AbortSignal.abort() }), {
    reason: 'OUTCOME_UNKNOWN',
  });
  await awaitFree('aborted');
});

test('shutdown releases an evicted lease', async () => {
  const { holder, client } = replica('r1', { ttl: longTtlMs });
  const lease = await holder.acquire('evicted');
  await cluster.command('evict', 'evicted', '--epoch', '1');
  await assert.rejects(lease.renew(), isLost);
  assert.ok((await client.get('evicted')).remainingMs > 0, 'the work may still be running');
  await holder[Symbol.asyncDispose]();
  await assertKeptForMargin('evicted');
});

/** Checks that a holder with `longTtlMs` has released `key`, and left it taken for its margin. */
async function assertKeptForMargin(key) {
  const { remainingMs } = await cluster.client().get(key);
  assert.ok(remainingMs > 0 && remainingMs <= longTtlMs / 5, `${remainingMs} ms remain`);
}

for (const method of ['acquire', 'waitFor']) {
  test(`shutdown keeps a key from ${method} for a margin, unless it was released`, async () => {
    const { holder } = replica('r1', { ttl: longTtlMs });
    await holder[method](`kept/${method}`);
    const lease = await holder[method](`freed/${method}`);
    await Promise.all([lease.release(), holder.shutdown({ timeoutMs: testTimeoutMs })]);
    await assertKeptForMargin(`kept/${method}`);
    assert.equal((await cluster.client().get(`freed/${method}`)).remainingMs, 0);
  });
}

test('disposing of a lease releases it', async () => {
  const lease = await replica('r1', { ttl: longTtlMs }).holder.acquire('disposed');
  await lease[Symbol.asyncDispose]();
  await awaitFree('disposed');
});

test('local waiters run in order', async () => {
  const { holder } = replica('r1', { ttl: longTtlMs });
  const order = [];
  await Promise.all(Array.from({ length: 20 }, (_, i) => holder.run('local', () => order.push(i))));
  assert.deepEqual(order, [...Array(20).keys()]);
});

test('run rejects options and work that would defeat the lock', async () => {
  const { holder } = replica('r1', { ttl: longTtlMs });
  await assert.rejects(
    holder.run('misuse', async function* () {}),
    { field: 'work' },
  );
  await assert.rejects(
    holder.run('misuse', () => {}, { atLeastMs: 1, reacquire: true }),
    { field: 'atLeastMs' },
  );
});

test('run rejects work that returns a handle, unless that has ended', async () => {
  const { holder } = replica('r1', { ttl: longTtlMs });
  const timer = setInterval(() => {}, 1000);
  const child = execFile('cat');
  const exited = once(child, 'exit');
  try {
    for (const handle of [timer, child]) {
      await assert.rejects(
        holder.run('handle', async () => handle),
        { field: 'work' },
      );
    }
  } finally {
    clearInterval(timer);
    child.kill();
  }
  await exited;
  assert.equal(await holder.run('handle', () => child), child);
});

test('leases, results, events and errors can be logged as JSON', async () => {
  const { holder, client } = replica('r1', { ttl: longTtlMs });
  const lease = await holder.acquire('json');
  const values = [
    lease,
    await client.get('json'),
    await client.list({ prefix: 'json' }),
    await client.history({ key: 'json' }),
    await client.renewBatch([{ key: 'json', owner: 'r1', epoch: 1n, ttlMs }]),
    await holder.acquire('json').catch((error) => error),
  ];
  for await (const message of cluster.client().watch({ key: 'json', sync: true })) {
    if (message.records.length + message.events.length > 0) values.push(message);
    if (message.synced) await lease.release();
    if (message.events.length > 0) break;
  }
  [...values, lease.signal.reason].forEach((value) =>
    assert.match(JSON.stringify(value), /"epoch":"1"/),
  );
});

// Work that waits for its own key would deadlock, so the holder rejects that wait, even from within
// the work of another key. Three similar waits are allowed, and each must get its own epoch.
test('nested wait fails at once, but concurrent and later waits succeed', async () => {
  const { holder } = replica('r1', { ttl: longTtlMs });
  const signal = AbortSignal.timeout(testTimeoutMs);
  const run = (options) => holder.run('nested', (_, lease) => lease.epoch, { signal, ...options });
  const error = { reason: 'INVALID', message: /not reentrant/ };
  let entered;
  const workHasBegun = new Promise((resolve) => {
    entered = resolve;
  });
  const fromOutside = workHasBegun.then(run);
  const waits = [fromOutside];
  const outer = holder.run('nested', async () => {
    entered();
    await assert.rejects(run(), error);
    await assert.rejects(
      holder.run('nested/other', () => holder.waitFor('nested', { signal })),
      error,
    );
    const withExplicitWait = run({ waitMs: Infinity });
    const afterThisWork = outer.then(run);
    waits.push(withExplicitWait, afterThisWork);
  });
  await outer;
  assert.equal(new Set(await Promise.all(waits)).size, 3);
});

// `holder.scheduled` returns a function for a scheduler to call. If another host has the key, the
// function skips the work and returns undefined. A HeldError from within the work must be thrown.
test('scheduled job runs on one host, and its own errors are not mistaken for a skip', async () => {
  const job = (key, work) =>
    replica(undefined, { ttl: longTtlMs }).holder.scheduled(key, work, { atLeastMs: longTtlMs });
  const returnArgument = (_signal, _lease, argument) => argument;
  const results = await Promise.all([1, 2, 3].map(() => job('round', returnArgument)('ran')));
  assert.deepEqual(results.sort(), ['ran', undefined, undefined]);
  await assert.rejects(
    job('round/nested', () => replica('r1').holder.acquire('round'))(),
    HeldError,
  );
});

// Two processes run the README's example once, with its hourly schedule changed to every second.
test('node-cron recipe of the README runs a job on one host', async () => {
  const [, recipe] = /```js\n(\/\/ On every host.*?)```/s.exec(
    readFileSync(new URL('../README.md', import.meta.url), 'utf8'),
  );
  const program = `${recipe.replace("'0 * * * *'", "'* * * * * *'")}
    function sendReport() { console.log('sent'); }
    cron.getTasks().forEach((task) => task.on('execution:finished', () => task.destroy()));`;
  const hosts = await Promise.all(
    [1, 2].map(() =>
      promisify(execFile)(process.execPath, ['--input-type=module', '-e', program], {
        cwd: new URL('..', import.meta.url),
        env: { LEASENODE_ENDPOINTS: cluster.nodes.map(({ api }) => api).join() },
        timeout: testTimeoutMs,
      }),
    ),
  );
  assert.equal(hosts.filter(({ stdout }) => /^sent$/m.test(stdout)).length, 1);
});

test('election of the README exits with 0 at SIGTERM, as a standby and as the leader', async (t) => {
  const [, recipe] = /```js\n(\/\/ On every replica.*?)```/s.exec(
    readFileSync(new URL('../README.md', import.meta.url), 'utf8'),
  );
  const program = `${recipe}
    import { setTimeout as sleep } from 'node:timers/promises';
    async function dispatchNextJob(epoch, signal) {
      console.log('leading');
      await sleep(3_600_000, undefined, { signal });
    }`;
  const start = () => {
    const child = spawn(process.execPath, ['--input-type=module', '-e', program], {
      cwd: new URL('..', import.meta.url),
      env: { LEASENODE_ENDPOINTS: cluster.nodes.map(({ api }) => api).join() },
      stdio: ['ignore', 'pipe', 'inherit'],
    });
    t.after(() => child.kill('SIGKILL'));
    return child;
  };
  const client = cluster.client({ timeoutMs: testTimeoutMs });
  const leader = start();
  await once(leader.stdout, 'data');
  const standby = start();
  await eventually('the standby waits', async () => (await client.waiters('dispatcher')).total > 0);
  for (const child of [standby, leader]) {
    child.kill('SIGTERM');
    assert.deepEqual(await once(child, 'exit'), [0, null]);
  }
  assert.equal((await client.get('dispatcher')).remainingMs, 0);
});

test('watch lists only held keys, and reports the events of all', async () => {
  const client = cluster.client({ timeoutMs: testTimeoutMs });
  const acquire = (key, owner, ttl) => client.acquire({ key: `listed/${key}`, owner, ttlMs: ttl });
  const release = ({ key, owner, epoch }) => client.release({ key, owner, epoch });
  await acquire('1', 'crashed', 100);
  const alive = await acquire('10', 'alive', longTtlMs);
  await release(await acquire('2', 'finished', longTtlMs));
  await awaitFree('listed/1');

  const owners = async (selection) => {
    const found = [];
    for await (const { records, synced } of client.watch({ ...selection, sync: true })) {
      found.push(...records.map(({ owner }) => owner));
      if (synced) break;
    }
    return found;
  };
  assert.deepEqual(await owners({ prefix: 'listed/' }), ['alive']);
  assert.deepEqual(await owners({ key: 'listed/10' }), ['alive']);
  assert.deepEqual(await owners({ key: 'listed/1' }), []);

  const seen = [];
  for await (const { synced, events } of client.watch({ prefix: 'listed/', sync: true })) {
    if (synced) {
      await acquire('2', 'next', longTtlMs);
      await release(alive);
    }
    seen.push(...events.map(({ event, record }) => `${event} ${record.owner}`));
    if (seen.includes('released alive')) break;
  }
  assert.deepEqual(seen.slice(-2), ['acquired next', 'released alive']);
});

test('work keeps the process alive, and a forgotten lease does not', async () => {
  const program = `import { Holder } from 'leasenode';
    const holder = new Holder(undefined, { ttlMs: ${longTtlMs} });
    await holder.acquire('exit/forgotten');
    await holder.run('exit/work', () => new Promise((resolve) => { setTimeout(resolve, 1500).unref(); }));
    console.log('done');`;
  const { stdout } = await promisify(execFile)(
    process.execPath,
    ['--input-type=module', '-e', program],
    {
      cwd: new URL('..', import.meta.url),
      env: { LEASENODE_ENDPOINTS: cluster.nodes.map(({ api }) => api).join() },
      timeout: testTimeoutMs,
    },
  );
  assert.equal(stdout, 'done\n');
});

test('client opens, renews and lists sessions', async () => {
  const { client } = replica('r1');
  const { session } = await client.openSession({ owner: 'raw', ttlMs: longTtlMs });
  const second = await client.openSession({ owner: 'raw', ttlMs: longTtlMs });
  const [a, b] = ['raw/a', 'raw/b'].map((key) => ({ key, owner: 'raw', epoch: 1n }));
  for (const lease of [a, b]) {
    await client.acquire({ key: lease.key, owner: 'raw', ttlMs: longTtlMs });
    assert.equal((await client.renew({ ...lease, ttlMs: longTtlMs, session })).session, session);
  }
  assert.equal((await client.history({ key: a.key })).items[1].session, session);

  // The listing counts the leases of each session.
  const listed = new Map();
  let pageToken = '';
  do {
    const page = await client.sessions({ pageSize: 1, pageToken });
    page.items.forEach((item) => listed.set(item.session, item.leases));
    pageToken = page.nextPageToken;
  } while (pageToken);
  assert.equal(listed.get(session), 2n);
  assert.equal(listed.get(second.session), 0n);

  // The eviction takes a out of the session, and the release takes out b. The session's renewals
  // report these "detachments" until the client acknowledges them.
  await cluster.command('evict', a.key, '--epoch', '1');
  const renewed = await client.renewSession({ session, owner: 'raw', releases: [b] });
  assert.equal(renewed.detachments, 2n);
  assert.deepEqual(renewed.detached, [a.key, b.key]);
  assert.equal(renewed.leases, 0n);
  const rest = await client.renewSession({ session, owner: 'raw', acknowledged: 1n });
  assert.equal(rest.acknowledged, 1n);
  assert.deepEqual(rest.detached, [b.key]);
  await assert.rejects(client.renewSession({ session, owner: 'other' }), {
    reason: 'SESSION_LOST',
  });
});

test('session keeps its leases, except one that is evicted and those whose release fails', async () => {
  const clock = new ManualClock();
  const { holder, client } = replica('r1', { ttl: longTtlMs, clock });
  // Only the last lease, `job`, has a minimum time for which its key stays taken.
  const leases = await Promise.all(
    [0, 0, 0, 10 * longTtlMs].map((atLeastMs, i) => holder.acquire(`session/${i}`, { atLeastMs })),
  );
  const [kept, evicted, released, job] = leases;
  const records = async () => (await client.list({ prefix: 'session/' })).items;
  const nextRound = async () => {
    // A round is due after a third of the TTL, plus up to 10%. It leaves 0.8 of the TTL to work.
    clock.ms += 0.37 * longTtlMs;
    await eventually('the lease is extended', () => kept.remainingMs > 0.7 * longTtlMs);
  };
  await eventually('the leases are attached', () =>
    nextRound().then(() => leases.every((lease) => lease.attached)),
  );
  const [before] = await records();

  // Two releases fail, and an operator evicts a third lease.
  client.release = () => Promise.reject(new UnavailableError('dropped by the test'));
  await Promise.all(
    [released, job].map((lease) => assert.rejects(lease.release(), UnavailableError)),
  );
  await cluster.command('evict', evicted.key, '--epoch', '1');
  await nextRound();
  await eventually('the eviction is reported', () => fenceOf(evicted) === 'lease_lost, evicted');
  // The session's renewal has repeated the failed releases, so only `kept` is still attached. The
  // key of `evicted` stays taken until it expires, and that of `job` for its atLeastMs.
  const now = await records();
  assert.deepEqual(
    now.map(({ session, remainingMs }) => [session, remainingMs > 0]),
    [
      [before.session, true], // kept
      [0n, true], // evicted
      [0n, false], // released
      [0n, true], // job
    ],
  );
  assert.ok(now[0].leaseUntilMs > before.leaseUntilMs && now[3].remainingMs > longTtlMs);
});

// atLeastMs makes the grant itself last 10 minutes, while the session expires after 1.5 s.
test('lease that outlasts its session resumes in a new one', async () => {
  const { holder, client, network } = replica('outlasts', { ttl: 1500 });
  const lease = await holder.waitFor('outlasts', { atLeastMs: longTtlMs, waitMs: Infinity });
  const first = await eventually(
    'the lease is attached',
    async () => (await client.get(lease.key)).session,
  );
  network.down = true;
  await eventually('the session has expired', async () =>
    (await cluster.client().sessions()).items.every(({ owner }) => owner !== 'outlasts'),
  );
  network.down = false;
  await eventually(
    'the lease has moved',
    async () => (await client.get(lease.key)).session > first && lease.held,
  );
});
