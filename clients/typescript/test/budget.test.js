// Counts a client's requests and dials through failures, in simulated time.

import assert from 'node:assert/strict';
import dns from 'node:dns';
import test from 'node:test';
import { Client, Holder } from 'leasenode';
import { Connections } from '../dist/cjs/connections.js';
import { timeoutSignal } from '../dist/cjs/limit.js';
import { Transport } from '../dist/cjs/transport.js';
import { simulate } from './simulate.js';

const sleep = (ms) =>
  new Promise((resolve) => {
    setTimeout(resolve, ms);
  });
const never = () => new Promise(() => {});
const failure = (reason, fields) => ({
  error: { reason, message: reason, metadata: {}, ...fields },
});

/** Returns the response of a working cluster, in which the keys that start with "busy" are held. */
async function serve(path, body, latencyMs) {
  const lease = ({ key, owner, session = '0' }) => ({
    ...{ key, owner, session, epoch: '1', forgotten_at_epoch: '0', evicted: false, attributes: {} },
    ...{ lease_until_ms: 0, remaining_ms: body.ttl_ms ?? 10_000, changed: true },
  });
  await sleep(latencyMs + (body.wait_ms ?? 10));
  if (path === '/v1/status') {
    return { members: [{ id: 'd', api_addr: '[fe80::1%eth0]:7201' }] }; // no valid URL
  }
  if (body.key?.startsWith('busy')) {
    return failure('LEASE_HELD', { record: lease({ ...body, owner: 'x' }), queue_position: 0 });
  }
  if (body.key?.startsWith('rejected')) {
    return failure('EXHAUSTED', { metadata: { retry_after_ms: '100' } });
  }
  if (path.endsWith('-session')) {
    const session = {
      ...lease({ ...body, session: '1' }),
      identity: '',
      ttl_ms: 10_000,
      leases: '1',
    };
    return body.owner === 'standalone'
      ? failure('FORBIDDEN')
      : { ...session, until_ms: 0, detachments: '0', acknowledged: '0', detached: [] };
  }
  const items = body.renewals ?? body.releases;
  return items
    ? { results: items.map((item) => ({ lease: lease(item), changed: true })) }
    : lease({ key: 'k', owner: 'o', ...body });
}

/** Three nodes behind a pool of HTTP/1.1 connections. A node is 'up', 'killed' or 'frozen'. */
class Nodes {
  states = { a: 'up', b: 'up', c: 'up' };
  /** Is added to each response of the leader. */
  latencyMs = 0;
  /** Each request: its node, its path, its key, its time, and whether it has dialed. */
  sent = [];
  #connections = new Set();

  constructor(t) {
    t.mock.getter(Connections.prototype, 'pooled', () => true);
    // Not mock.method, which would record every call.
    const { fetch, count } = Connections.prototype;
    t.after(() => Object.assign(Connections.prototype, { fetch, count }));
    const nodes = this;
    Connections.prototype.count = function (url, { renewal }) {
      return nodes.#pool(this, new URL(url).host, renewal).length;
    };
    Connections.prototype.fetch = function (url, init, options) {
      return nodes.#fetch(this, new URL(url), init, options);
    };
  }

  set(node, state) {
    this.states[node] = state;
    for (const connection of this.#connections) {
      if (connection.node === node && state === 'killed') {
        this.#connections.delete(connection);
        connection.reset?.();
      }
    }
  }

  /** Discards all data on the established connections, like a firewall. */
  drop() {
    for (const connection of this.#connections) {
      connection.dropped = true;
    }
  }

  /** Makes the renewals' connections lead to a node that cannot serve, like a load balancer. */
  partitionRenewals() {
    for (const connection of this.#connections) {
      connection.partitioned = String(connection.pool).includes('true');
    }
  }

  #pool({ replacedAt }, node, renewal) {
    const name = `${node} ${renewal} ${replacedAt}`;
    return [...this.#connections].filter(({ pool }) => pool === name);
  }

  async #fetch(pool, { host: node, pathname: path }, init, { fresh, renewal = false }) {
    const idle = fresh ? undefined : this.#pool(pool, node, renewal).find(({ reset }) => !reset);
    const request = JSON.parse(init.body) ?? {};
    this.sent.push({ node, path, key: request.key, at: performance.now(), dialed: !idle });
    if (this.states[node] === 'killed') {
      throw new TypeError('fetch failed', { cause: { syscall: 'connect' } });
    }
    const connection = idle ?? { node, pool: !fresh && `${node} ${renewal} ${pool.replacedAt}` };
    this.#connections.add(connection);
    const broken = new Promise((_, reject) => {
      connection.reset = () => reject(new TypeError('the connection is closed'));
    });
    broken.catch(() => this.#connections.delete(connection));
    const { reset } = connection;
    init.signal.addEventListener('abort', reset);
    const whenAlive = async (work) => {
      const result = await Promise.race([work, broken]);
      const silent = connection.dropped || this.states[node] === 'frozen';
      return silent ? Promise.race([never(), broken]) : result;
    };

    if (path === '/v1/watch') {
      const message =
        '{"reset":false,"records":[],"synced":true,"events":[],"position":"1","index":"1","now_ms":0}';
      const value = new TextEncoder().encode(`data: ${message}\n\n`);
      let reads = 0;
      const read = () => whenAlive(sleep(reads++ === 0 ? 0 : 4000).then(() => ({ value })));
      const body = { getReader: () => ({ read, cancel: async () => {} }) };
      return whenAlive({ ok: true, headers: new Headers(), body });
    }
    const served = await whenAlive(serve(path, request, path === '/v1/ping' ? 0 : this.latencyMs));
    const body = connection.partitioned ? failure('UNAVAILABLE') : served;
    init.signal.removeEventListener('abort', reset);
    connection.reset = undefined;
    const text = async () => JSON.stringify(body);
    return { ok: !body.error, status: body.error ? 409 : 200, headers: new Headers(), text };
  }
}

/** Starts a client with that many leases and waiters, and a watch, and lets it settle. */
async function start(t, size, options) {
  const nodes = new Nodes(t);
  const { client, run } = simulate(t, undefined, options);
  const holder = new Holder(client, { owner: 'o' });
  const stop = new AbortController();
  t.after(() => {
    stop.abort();
    holder.close();
  });
  const keys = Array.from({ length: size }, (_, i) => String(i));
  const leases = await run(Promise.all(keys.map((key) => holder.acquire(key))));
  for (const key of keys) {
    holder.waitFor(`busy${key}`).catch(() => {});
  }
  const watched = { at: 0 };
  void (async () => {
    for await (const _ of client.watch({ key: 'k', signal: stop.signal })) {
      watched.at = performance.now();
    }
  })();
  /** Advances the time, and returns what was sent meanwhile. */
  const pass = async (seconds) => {
    const before = nodes.sent.length;
    for (let i = 0; i < seconds; i++) {
      await run(sleep(1000));
    }
    return nodes.sent.slice(before);
  };
  await pass(20);
  return { nodes, client, holder, leases, watched, pass, run };
}

for (const state of ['killed', 'frozen']) {
  test(`client adds a request per second for ten minutes while all nodes are ${state}`, async (t) => {
    const { nodes, client, leases, pass, run } = await start(t, 40);
    const standalone = new Holder(client, { owner: 'standalone' });
    t.after(() => standalone.close());
    const lease = await run(standalone.acquire('k'));
    for (const node of ['a', 'b', 'c']) {
      nodes.set(node, state);
    }
    const first = await pass(20);
    const freePolls = 40; // each waiter sends one before it notices the failure
    assert.ok(first.length <= freePolls + 22 + 20 + 2 * 7, `${first.length} requests`);

    leases.slice(1).forEach((lost) => lost.release().catch(() => {}));
    client.get('k', { timeoutMs: 590_000 }).catch(() => {});
    standalone.acquire('abandoned').catch(() => {});
    const rest = await pass(580);
    const scheduledRenewals = 2 * 0.3 * 580;
    assert.ok(rest.length <= 580 + scheduledRenewals + 12, `${rest.length} requests`);

    for (const node of ['a', 'b', 'c']) {
      nodes.set(node, 'up');
    }
    const recovery = await pass(3);
    assert.ok(lease.held && leases[0].held, 'the leases resume');
    assert.ok(recovery.filter(({ path }) => path === '/v1/acquire').length >= 40, 'waiters rejoin');
  });
}

/** Starts 500 calls at once, and returns how many connections they have opened when all are done. */
async function dialsOfBurst({ nodes, run }, call) {
  const before = nodes.sent.length;
  await run(Promise.all(Array.from({ length: 500 }, (_, i) => call(i))));
  return nodes.sent.slice(before).filter(({ dialed }) => dialed).length;
}

test('burst of waits or reads opens few connections', async (t) => {
  const started = await start(t, 1);
  const { holder, client } = started;
  const waits = await dialsOfBurst(started, (i) => holder.waitFor(`free${i}`));
  assert.ok(waits <= 2 * 64, `${waits} connections`); // the first 64 send a second poll
  const reads = await dialsOfBurst(started, (i) => client.get(`free${i}`));
  assert.ok(reads <= 64, `${reads} connections`);
});

test('steady overload keeps most calls succeeding', async (t) => {
  const { nodes, client, run } = await start(t, 0);
  nodes.latencyMs = 500; // about 125 calls a second fit
  const calls = [];
  for (let i = 0; i < 150; i++) {
    for (let j = 0; j < 16; j++) {
      calls.push(client.get('k', { timeoutMs: 3000 }).catch(() => 'failed'));
    }
    await run(sleep(100));
  }
  const results = await run(Promise.all(calls));
  const failed = results.slice(-640, -320).filter((result) => result === 'failed').length;
  assert.ok(failed < 120, `${failed} of 320 failed`);
});

for (const kind of ['busy', 'rejected']) {
  test(`waits for ${kind} keys do not block other waits`, async (t) => {
    const { holder, run } = await start(t, 0);
    for (let i = 0; i < 200; i++) {
      holder.waitFor(`${kind}${i}`).catch(() => {});
    }
    const began = performance.now();
    await run(holder.waitFor('free'));
    assert.ok(performance.now() - began < 1000);
  });
}

test('wait that has no slot can be canceled or time out, and loses none', async (t) => {
  const { nodes, client, run } = await start(t, 0);
  nodes.latencyMs = 900;
  const wait = (key, options) =>
    client.acquire({ key, owner: 'o', ttlMs: 10_000, waitMs: Infinity, ...options });
  const fill = (prefix) => Promise.all(Array.from({ length: 64 }, (_, i) => wait(prefix + i)));
  const first = fill('first');
  const canceled = wait('canceled', { signal: timeoutSignal(100) });
  const timedOut = wait('busy', { waitMs: 100 });
  await run(
    Promise.all([first, assert.rejects(canceled), assert.rejects(timedOut, { name: 'HeldError' })]),
  );
  assert.ok(!nodes.sent.some(({ key }) => key === 'canceled'));

  const began = performance.now();
  await run(fill('second'));
  assert.ok(performance.now() - began < 2 * nodes.latencyMs);
});

test('many awaited keys cause one warning', async (t) => {
  new Nodes(t);
  const { client, run, warnings } = simulate(t);
  const holder = new Holder(client, { owner: 'o' });
  t.after(() => holder.close());
  for (let i = 0; i < 1000; i++) {
    holder.waitFor(`busy${i}`).catch(() => {});
  }
  await run(sleep(2000));
  assert.equal(warnings.filter((text) => text.includes('awaited keys')).length, 1);
});

test('reads check their key or prefix', async (t) => {
  const { client } = simulate(t, () => assert.fail('it was sent'));
  for (const text of ['caf\udce9', 'x'.repeat(513)]) {
    await assert.rejects(client.list({ prefix: text }), { reason: 'INVALID' });
    await assert.rejects(client.history({ key: text }), { reason: 'INVALID' });
    await assert.rejects(client.watch({ key: text }).next(), { reason: 'INVALID' });
  }
});

test('renewals get three of four tokens', async (t) => {
  const { nodes, pass } = await start(t, 40);
  for (const node of ['a', 'b', 'c']) {
    nodes.set(node, 'killed');
  }
  await pass(4);
  const others = (await pass(20)).filter(({ path }) => path !== '/v1/renew-session').length;
  assert.ok(others >= 4 && others < 8, `${others} other requests`);
});

for (const state of ['killed', 'frozen']) {
  test(`client leaves a ${state} node without a dial, and reconnects later`, async (t) => {
    const { nodes, leases, watched, pass } = await start(t, 1);
    const { signal } = leases[0];
    const { node: failed } = nodes.sent.findLast(({ path }) => path === '/v1/renew-session');
    nodes.set(failed, state);
    const sent = (await pass(15)).filter(
      ({ node, path }) => node !== failed && path !== '/v1/ping',
    );
    assert.deepEqual(
      sent.filter(({ dialed }) => dialed),
      [],
    );
    assert.ok(sent.length <= 20, `${sent.length} requests`);
    assert.ok(!signal.aborted && watched.at > performance.now() - 5000);

    nodes.set(failed, 'up');
    await pass(20);
    const atRest = (await pass(60)).filter(({ node }) => node === failed);
    assert.ok(atRest.length >= 4 && atRest.length <= 8, 'four connections, each used every 30 s');
    assert.ok(!atRest.some(({ dialed }) => dialed));
  });
}

test('client replaces dropped connections before its lease is fenced', async (t) => {
  const { nodes, leases, watched, pass } = await start(t, 1);
  const { signal } = leases[0];
  nodes.drop();
  const sent = await pass(15);
  assert.ok(!signal.aborted && watched.at > performance.now() - 5000);
  assert.ok(sent.length <= 50, `${sent.length} requests`);
});

test('rejected acquires do not delay a reconnection', async (t) => {
  const { nodes, holder, pass } = await start(t, 1);
  nodes.set('a', 'killed');
  nodes.set('c', 'killed');
  await pass(10);
  for (let i = 0; i < 40; i++) {
    holder.waitFor(`rejected${i}`).catch(() => {});
  }
  await pass(10);
  nodes.set('c', 'up');
  const sent = await pass(60);
  assert.ok(sent.filter(({ node, dialed }) => node === 'c' && dialed).length >= 2);
  // The node that is down does not take all tokens, and pings earn none.
  const retries = sent.filter(({ key }) => key?.startsWith('rejected')).length;
  assert.ok(retries > 10 && retries <= 60 + 10, `${retries} retries`);
});

test('slow cluster gets few hedges, and fences nobody', async (t) => {
  const { nodes, client, pass, run } = await start(t, 0);
  const holders = Array.from({ length: 5 }, () => new Holder(client, { owner: 'o' }));
  const leases = await run(Promise.all(holders.map((holder, i) => holder.acquire(String(i)))));
  const signals = leases.map(({ signal }) => signal);
  await pass(10);
  for (const latencyMs of [2500, 4000]) {
    nodes.latencyMs = latencyMs;
    await pass(15);
    const renewals = (await pass(60)).filter(({ path }) => path !== '/v1/ping').length;
    const scheduled = 5 * 0.3 * 60; // each has an overlapping one too
    assert.ok(renewals <= 2 * scheduled + 60, `${renewals} renewals at ${latencyMs} ms`);
  }
  assert.ok(!signals.some(({ aborted }) => aborted));
  holders.forEach((holder) => holder.close());
  await pass(5); // leaves no timer to the next test
});

// The reads have other connections, and keep showing that the address works.
test('renewals leave a partitioned node behind a load balancer', async (t) => {
  const { nodes, client, leases, run } = await start(t, 1, { nodes: ['a'] });
  const { signal } = leases[0];
  nodes.partitionRenewals();
  for (let i = 0; i < 100; i++) {
    await run(client.get('k').then(() => sleep(100)));
  }
  assert.ok(!signal.aborted);
});

test('short call survives dropped connections', async (t) => {
  const { nodes, client, run } = await start(t, 1);
  nodes.drop();
  await run(client.get('k', { timeoutMs: 1000 }));
});

// A DNS lookup cannot be canceled, and keeps Node.js running. So lookups must not overlap.
test('client starts no lookups in the background while one hangs', async (t) => {
  const lookup = t.mock.method(dns, 'lookup', () => {});
  const { run } = simulate(t, never, { fixedEndpoints: true });
  const connections = new Connections(undefined);
  const options = { connections, token: () => '', fixedEndpoints: true, identity: {} };
  const transport = new Transport(['http://a', 'http://b'], options);
  transport.upkeep.stayConnected = true;
  const use = setInterval(() => transport.upkeep.used(), 1000);
  await run(sleep(30_000));
  assert.equal(lookup.mock.callCount(), 2);

  lookup.mock.calls.forEach((call) => call.arguments.at(-1)(new Error('timeout')));
  await run(sleep(5000));
  assert.equal(lookup.mock.callCount(), 4);
  clearInterval(use);
  transport.upkeep.stayConnected = false;
  await run(sleep(15_000)); // leaves no timer to the next test
});

test('client that only reads keeps no connections', async (t) => {
  const nodes = new Nodes(t);
  const { client, run } = simulate(t);
  await run(client.get('k').then(() => sleep(10_000)));
  assert.equal(nodes.sent.length, 1);
});

/** Returns another client of the nodes that `simulate` has set up. */
const newClient = (options) =>
  new Client(['http://a', 'http://b', 'http://c'], { clock: () => performance.now(), ...options });

const uses = {
  read: (client) => client.get('k'),
  'held a lease': (client) => new Holder(client).run('k', () => sleep(5000)),
  'let a lease expire': (client) => new Holder(client, { renewal: 'manual' }).acquire('k'),
  waited: (client) => assert.rejects(new Holder(client).waitFor('busy', { waitMs: 3000 })),
  async watched(client) {
    for await (const _ of client.watch({ key: 'k' })) {
      break;
    }
  },
};

for (const [name, use] of Object.entries(uses)) {
  test(`client that has ${name} only refreshes its member list`, async (t) => {
    const nodes = new Nodes(t);
    const { run } = simulate(t);
    const client = newClient();
    await run(use(client).then(() => sleep(20_000)));
    const before = nodes.sent.length;
    await run(sleep(70_000));
    assert.deepEqual(
      nodes.sent.slice(before).map(({ path }) => path),
      ['/v1/status', '/v1/status'],
    );
    await run(client.get('k').then(() => sleep(5000))); // leaves no pass to the next test
  });
}

for (const state of ['up', 'frozen']) {
  test(`clients of many jobs share their pings of a node that is ${state}`, async (t) => {
    const nodes = new Nodes(t);
    const { run } = simulate(t);
    nodes.set('a', state);
    const job = () => new Holder(newClient({ fixedEndpoints: true })).run('k', () => {});
    await run(Promise.all(Array.from({ length: 100 }, job)).then(() => sleep(20_000)));
    const pings = nodes.sent.filter(({ node, path }) => node === 'a' && path === '/v1/ping');
    assert.ok(pings.length >= 1 && pings.length <= 2, `${pings.length} pings`);
  });
}

for (const [holders, wanted] of [
  [1, 1],
  [3, 3],
  [20, 8],
]) {
  test(`${holders} holders with rare renewals keep ${wanted} connections for them`, async (t) => {
    const nodes = new Nodes(t);
    const { run } = simulate(t);
    const all = Array.from(
      { length: holders },
      () => new Holder(newClient(), { ttlMs: 3_600_000 }),
    );
    t.after(() => all.forEach((holder) => holder.close()));
    await run(Promise.all(all.map((holder) => holder.acquire('k'))).then(() => sleep(60_000)));
    const before = nodes.sent.length;
    await run(sleep(40_000));
    for (const node of ['a', 'b', 'c']) {
      assert.equal(new Connections().count(`http://${node}`, { renewal: true }), wanted);
      const pings = nodes.sent.slice(before).filter((one) => one.node === node);
      assert.ok(pings.length > wanted && !pings.some(({ dialed }) => dialed));
    }
  });
}
