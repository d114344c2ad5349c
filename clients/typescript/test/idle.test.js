// Idle clients follow a cluster whose nodes are replaced, and cost little.

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { once } from 'node:events';
import http from 'node:http';
import test from 'node:test';
import { promisify } from 'node:util';
import { Client } from 'leasenode';
import { simulate } from './simulate.js';

const sleep = (ms) =>
  new Promise((resolve) => {
    setTimeout(resolve, ms);
  });
const original = ['a:1', 'b:1', 'c:1'];

/** A cluster in simulated time. It accepts every token that does not begin with "bad". */
class Nodes {
  members = new Map(original.map((address, i) => [`n${i}`, address]));
  /** Whether the address of a former member drops packets, instead of refusing connections. */
  silent = false;
  predecessor = '';
  sent = [];

  constructor(id = 'one') {
    this.id = id;
  }

  fetch = async (url, { headers }) => {
    const { host, pathname } = new URL(url);
    this.sent.push(pathname);
    if (![...this.members.values()].includes(host)) {
      await (this.silent && new Promise(() => {}));
      throw new TypeError('fetch failed', { cause: { syscall: 'connect' } });
    }
    const respond = (body) => ({
      ok: !body.error,
      headers: new Headers({ 'leasenode-cluster-id': this.id }),
      text: async () => JSON.stringify(body),
    });
    const reject = (reason, metadata) => respond({ error: { reason, message: reason, metadata } });
    const expected = headers['leasenode-cluster-id'] ?? this.id;
    if (expected !== this.id) {
      const successor = String(expected === this.predecessor);
      return reject('WRONG_CLUSTER', { expected, actual: this.id, successor });
    }
    if (headers.authorization?.startsWith('Bearer bad')) {
      return reject('UNAUTHENTICATED', {});
    }
    const members = [...this.members].map(([id, address]) => ({ id, api_addr: address }));
    return respond({ members, waiters: [], total: 7 });
  };

  client(options) {
    const defaults = { fetch: this.fetch, token: 'good', fixedEndpoints: false, onWarning() {} };
    return new Client(original, { ...defaults, ...options });
  }

  /** Replaces one node every 40 s, or moves it to a new address. */
  async replaceAll(run, prefix, { move = false } = {}) {
    for (const [id, address] of [...this.members]) {
      this.members.delete(id);
      this.members.set(move ? id : prefix + id, prefix + address);
      await run(sleep(40_000));
    }
  }
}

const works = async (run, client) => assert.equal((await run(client.waiters('k'))).total, 7);

for (const [silent, move] of [
  [false, false],
  [true, true],
]) {
  test(`idle clients follow ${move ? 'moved' : 'replaced'} nodes`, async (t) => {
    const { run } = simulate(t);
    const nodes = Object.assign(new Nodes(), { silent });
    const [unused, used] = [nodes.client(), nodes.client({ token: () => 'other' })];
    await works(run, used);
    await run(sleep(10_000));
    await nodes.replaceAll(run, 'x', { move });
    await works(run, used);
    await nodes.replaceAll(run, 'y', { move });
    await works(run, unused);
    await works(run, used);
  });
}

test('idle client that began in an outage follows the nodes', async (t) => {
  const { run } = simulate(t);
  const nodes = new Nodes();
  const { members } = nodes;
  nodes.members = new Map();
  const client = nodes.client();
  await run(sleep(100_000));
  nodes.members = members;
  await nodes.replaceAll(run, 'x');
  await works(run, client);
});

test('idle clients follow a restored cluster', async (t) => {
  const { run } = simulate(t);
  const nodes = new Nodes();
  const clients = Array.from({ length: 20 }, () => nodes.client());
  await run(sleep(5000));
  Object.assign(nodes, { id: 'restored', predecessor: 'one' });
  await nodes.replaceAll(run, 'x');
  for (const client of clients) {
    await works(run, client);
  }
});

test('clients with the same endpoints neither starve nor mislead each other', async (t) => {
  const { run } = simulate(t);
  const [nodes, other] = [new Nodes(), new Nodes('two')];
  const broken = Array.from({ length: 50 }, (_, i) => [
    nodes.client({ token: `bad${i}` }),
    nodes.client({ clusterId: `wrong${i}` }),
    nodes.client({ clusterId: 'one', fetch: () => new Promise(() => {}) }),
    nodes.client({ clusterId: 'one', token: () => Promise.reject(new Error('no token')) }),
  ]);
  const [client, ofOther] = [nodes.client(), other.client()];
  await run(sleep(5000));
  await nodes.replaceAll(run, 'x');
  await other.replaceAll(run, 'y');
  await nodes.replaceAll(run, 'z');
  await works(run, client);
  await works(run, ofOther);
  await assert.rejects(run(broken[0][0].waiters('k')), { reason: 'UNAUTHENTICATED' });
});

test('clients that hang do not starve one that comes later', async (t) => {
  const { run } = simulate(t);
  const nodes = new Nodes();
  const hanging = Array.from({ length: 50 }, () =>
    nodes.client({ clusterId: 'one', fetch: () => new Promise(() => {}) }),
  );
  await run(sleep(45_000));
  const client = nodes.client();
  await run(sleep(5000));
  await nodes.replaceAll(run, 'x');
  await works(run, client);
  assert.equal(hanging[0].clusterId, client.clusterId);
});

test('a thousand idle clients send the requests of one', async (t) => {
  const { run } = simulate(t);
  const nodes = new Nodes();
  const clients = Array.from({ length: 1000 }, () => nodes.client());
  const sentInAMinute = async () => {
    nodes.sent.length = 0;
    await run(sleep(60_000));
    return nodes.sent.length;
  };
  await run(sleep(10_000));
  assert.equal(await sentInAMinute(), 2);
  const { members } = nodes;
  nodes.members = new Map();
  assert.equal(await sentInAMinute(), 2 * original.length);
  nodes.members = members;
  await nodes.replaceAll(run, 'x');
  await works(run, clients.at(-1));
});

const execute = (program, ...args) =>
  promisify(execFile)(
    process.execPath,
    ['--expose-gc', '--input-type=module', '-e', program, ...args],
    { cwd: new URL('..', import.meta.url), timeout: 60_000 },
  );

test('the timer ends when the clients are garbage-collected', async () => {
  const { stdout } = await execute(`
    import { setImmediate } from 'node:timers/promises';
    import { Client } from 'leasenode';
    import { realTime } from './dist/cjs/realtime.js';
    const timers = [];
    realTime.setTimeout = (callback) => void timers.push(callback);
    const fetch = async () => Response.json({ members: [] });
    let clients = [1, 2, 3].map(() => new Client(['a:1'], { fetch, fixedEndpoints: false }));
    for (let round = 0; round < 20; round++) {
      if (round === 10) {
        console.log(timers.length, clients.length);
        clients = undefined;
      }
      timers.splice(0).forEach((callback) => callback());
      await setImmediate();
      gc();
    }
    console.log(timers.length);`);
  assert.equal(stdout, '1 3\n0\n');
});

test('an unanswered refresh does not keep the process alive', async (t) => {
  const server = http.createServer(() => {});
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close().closeAllConnections());
  const exited = execute(
    `import { Client } from 'leasenode';
    import { realTime } from './dist/cjs/realtime.js';
    const { setTimeout } = realTime;
    realTime.setTimeout = (callback, ms) => setTimeout(callback, ms > 1000 ? 3_600_000 : 0);
    globalThis.client = new Client([process.argv[1]]);
    process.stdin.resume();`,
    `127.0.0.1:${server.address().port}`,
  );
  await once(server, 'request');
  exited.child.stdin.end();
  await exited;
});
