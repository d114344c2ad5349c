// Slow links and load balancers in front of real nodes.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect, createServer } from 'node:net';
import test, { after, before } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { Client, Holder } from 'leasenode';
import { Cluster, eventually, testTimeoutMs } from './cluster.js';

let cluster;
before(async () => {
  cluster = await Cluster.start();
});
after(() => cluster?.stop());

/** Starts a TCP proxy. Changing its `node` affects only new connections, as with a load balancer or DNS. */
async function startProxy(t, node, roundTripMs = 0) {
  const proxy = { node };
  const sockets = [];
  const later = (step) => setTimeout(step, roundTripMs / 2).unref();
  const server = createServer((front) => {
    const [host, port] = proxy.node.api.split(':');
    const back = connect(port, host);
    sockets.push(front, back);
    for (const [from, to] of [
      [front, back],
      [back, front],
    ]) {
      from
        .on('data', (data) => later(() => to.write(data)))
        .on('close', () => later(() => to.end()))
        .on('error', () => {});
    }
  }).listen(0, '127.0.0.1');
  t.after(() => {
    server.close();
    sockets.forEach((socket) => socket.destroy());
  });
  await once(server, 'listening');
  return Object.assign(proxy, { url: `http://127.0.0.1:${server.address().port}` });
}

test('holder acquires and renews at a round trip of 2.2 s', async (t) => {
  const proxies = await Promise.all(cluster.nodes.map((node) => startProxy(t, node, 2200)));
  const holder = new Holder(
    new Client(
      proxies.map(({ url }) => url),
      { fixedEndpoints: true },
    ),
    { owner: 'o', ttlMs: 20_000 },
  );
  t.after(() => holder.close());
  async function renewOnceGranted(granted) {
    const lease = await granted;
    await lease.renew();
    return lease;
  }
  const leases = await Promise.all(
    [holder.acquire('slow/a'), holder.waitFor('slow/b')].map(renewOnceGranted),
  );
  // The TTL minus the margin is 16 s, and counts from when the renewal was sent, over 2 s ago.
  for (const lease of leases) {
    assert.equal(lease.epoch, 1n);
    assert.ok(lease.held && lease.remainingMs < 14_000, `${lease.remainingMs} ms remain`);
  }
});

test('errors point out a wrong scheme', async () => {
  const get = (url, fetch) => new Client([url], { timeoutMs: 2000, fetch }).get('k');
  // The real handshake happens beforehand, because it can take longer than the call may.
  const handshakeError = await fetch(`https://${cluster.nodes[0].api}`).catch((error) => error);
  const plaintextPort = () => Promise.reject(handshakeError);
  const badRequest = async () => new Response('', { status: 400 });
  await Promise.all([
    assert.rejects(get('https://n1', plaintextPort), /check the scheme/),
    assert.rejects(get('http://n1', badRequest), /may require TLS/),
    assert.rejects(get('https://n1', badRequest), ({ message }) => !message.includes('TLS')),
  ]);
});

const faults = {
  frozen: (node) => node.process.kill('SIGSTOP'),
  partitioned: async (node, links) => {
    links.cut(node);
    await eventually(
      'it has no leader',
      async () => !(await (await fetch(`http://${node.api}/v1/status`)).json()).leader,
    );
  },
};

// The connection pool has idle connections to a follower, which then fails. The load balancer already sends new
// connections to the leader, so the acquire succeeds only if the client opens one.
for (const [fault, inject] of Object.entries(faults)) {
  test(`behind a load balancer, a client leaves a ${fault} follower`, async (t) => {
    const cluster = await Cluster.start({ partitionable: fault === 'partitioned' });
    t.after(() => cluster.stop());
    const leader = await cluster.leader();
    const follower = cluster.nodes.find((node) => node !== leader);
    const balancer = await startProxy(t, follower);
    const client = new Client([balancer.url], { timeoutMs: testTimeoutMs, fixedEndpoints: true });
    const fillPool = () =>
      Promise.all(
        [1, 2, 3].map(() =>
          fetch(`${balancer.url}/openapi.json`).then((response) => response.text()),
        ),
      );
    await fillPool();
    await inject(follower, cluster.links);
    if (fault === 'partitioned') {
      await fillPool(); // idle connections may have expired meanwhile
    }
    balancer.node = leader;
    assert.equal(
      (await client.acquire({ key: fault, owner: 'o', ttlMs: testTimeoutMs })).epoch,
      1n,
    );
  });
}

// The client knows only the made-up endpoint "seed", which the test's fetch maps to the first node. Its first call
// makes it read the members from the status. When "seed" then dies, it must use one of those.
test('client moves to a discovered member when its only endpoint dies', async () => {
  const status = await eventually('all members are known', async () => {
    const body = await (await fetch(`${cluster.endpoints[0]}/v1/status`)).json();
    return body.members?.filter(({ api_addr: address }) => address).length === 3 && body;
  });
  let dead = false;
  const client = new Client(['http://seed'], {
    fixedEndpoints: false,
    fetch: async (url, init) => {
      if (dead && url.startsWith('http://seed')) throw new TypeError('the endpoint is gone');
      return url.endsWith('/v1/status')
        ? Response.json(status)
        : fetch(url.replace('http://seed', cluster.endpoints[0]), init);
    },
  });
  await client.get('moved', { timeoutMs: testTimeoutMs });
  await setImmediate(); // lets the client finish reading the status
  dead = true;
  const granted = await client.acquire({
    key: 'moved',
    owner: 'o',
    ttlMs: testTimeoutMs,
    timeoutMs: testTimeoutMs,
  });
  assert.equal(granted.epoch, 1n);
});
