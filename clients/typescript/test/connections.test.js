// Which clients share a connection. No request here has a timeout or a hedge, so the counts do not
// depend on the machine's speed.

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import http from 'node:http';
import https from 'node:https';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import test from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { newTransport } from '../dist/cjs/options.js';
import { pools } from '../dist/cjs/pool.js';
import { realTime } from '../dist/cjs/realtime.js';

const { parts } = JSON.parse(readFileSync(new URL('../../testdata/files.json', import.meta.url)));
const chain = parts.leaf + parts.issuer;

/**
 * Starts a server that collects tokens, and responds with the number of the connection, and whether
 * it trusts the client's certificate.
 */
async function serve(t, { secure = false } = {}) {
  const sockets = [];
  const respond = ({ socket, headers }, response) => {
    server.tokens.push(headers.authorization);
    response.end(JSON.stringify({ id: sockets.indexOf(socket), trusted: socket.authorized }));
  };
  const tls = { ca: parts.root, cert: chain, key: parts.key, requestCert: true };
  const server = secure
    ? https.createServer({ ...tls, rejectUnauthorized: false }, respond)
    : http.createServer(respond);
  server.keepAliveTimeout = 0;
  server.on(secure ? 'secureConnection' : 'connection', (socket) => sockets.push(socket));
  await once(server.listen(0, 'localhost'), 'listening');
  t.after(() => server.close().closeAllConnections());
  const url = `${secure ? 'https' : 'http'}://localhost:${server.address().port}`;
  const closed = (id) => sockets[id].closed || once(sockets[id], 'close');
  return Object.assign(server, { url, closed, tokens: [] });
}

/** Stops the package's timers, and returns a function that advances its clock. */
function stopTime(t) {
  let now = 0;
  t.mock.method(realTime, 'now', () => now);
  t.mock.method(realTime, 'setTimeout', () => {});
  pools.clear();
  return (ms) => {
    now += ms;
  };
}

const client = ({ url }, options) => newTransport({ endpoints: [url], ...options });

async function send({ connections, endpoints }, options = {}) {
  const response = await connections.fetch(endpoints.current, {}, options);
  const body = await response.json();
  await setImmediate(); // the connection returns to its pool
  return body;
}

/** Writes TLS files to a new directory. The server trusts `chain`, but not the leaf alone. */
function files(t, cert = chain) {
  const dir = mkdtempSync(join(tmpdir(), 'leasenode-'));
  t.after(() => rmSync(dir, { recursive: true }));
  const tls = { caFile: join(dir, 'ca'), certFile: join(dir, 'cert'), keyFile: join(dir, 'key') };
  writeFileSync(tls.caFile, parts.root);
  writeFileSync(tls.certFile, cert);
  writeFileSync(tls.keyFile, parts.key);
  return tls;
}

for (const secure of [false, true]) {
  test(`clients share a connection, and renewals another, with TLS ${secure}`, async (t) => {
    stopTime(t);
    const server = await serve(t, { secure });
    for (let i = 0; i < 6; i++) {
      const next = client(server, { tls: secure ? files(t) : undefined });
      assert.equal((await send(next, { renewal: i % 2 === 1 })).id, i % 2);
    }
  });
}

test('clients with different certificates or CAs share no connection', async (t) => {
  stopTime(t);
  const server = await serve(t, { secure: true });
  const tls = files(t);
  const clients = [tls, files(t, parts.leaf), { caFile: tls.caFile }].map((each) =>
    client(server, { tls: each }),
  );
  for (let round = 0; round < 2; round++) {
    for (const [id, each] of clients.entries()) {
      assert.deepEqual(await send(each), { id, trusted: id === 0 });
    }
  }

  const otherCA = files(t);
  writeFileSync(otherCA.caFile, parts.other);
  for (const distrusting of [{ tls: otherCA }, {}]) {
    await assert.rejects(send(client(server, distrusting)), ({ cause }) => /issuer/.test(cause));
  }
});

test('a relative path keeps naming the same file', async (t) => {
  stopTime(t);
  const server = await serve(t, { secure: true });
  const cwd = process.cwd();
  t.after(() => process.chdir(cwd));
  const [first, second] = [chain, parts.leaf].map((cert) => {
    process.chdir(dirname(files(t, cert).caFile));
    return client(server, { tls: { caFile: 'ca', certFile: 'cert', keyFile: 'key' } });
  });
  assert.deepEqual(await send(first), { id: 0, trusted: true });
  assert.deepEqual(await send(second), { id: 1, trusted: false });
});

test('a client that has read a pipe keeps its own certificate', async (t) => {
  stopTime(t);
  const server = await serve(t, { secure: true });
  const tls = files(t);
  const [first, second] = [chain, parts.leaf].map((cert) => {
    rmSync(tls.certFile);
    execFileSync('mkfifo', [tls.certFile]);
    spawn('sh', ['-c', 'printf %s "$0" > "$1"', cert, tls.certFile]);
    return client(server, { tls });
  });
  assert.deepEqual(await send(first), { id: 0, trusted: true });
  assert.deepEqual(await send(second), { id: 1, trusted: false });
});

test('a rotation leaves no connection or pool behind', async (t) => {
  const advance = stopTime(t);
  const server = await serve(t, { secure: true });
  const tls = files(t);
  const clients = [client(server, { tls }), client(server, { tls })];
  for (let id = 0; id < 5; id++) {
    writeFileSync(tls.certFile, parts.leaf + parts.issuer.repeat(id));
    for (const each of clients) {
      assert.deepEqual(await send(each), { id, trusted: id > 0 });
    }
    if (id > 0) {
      await server.closed(id - 1);
    }
    assert.equal(pools.size, 1);
    advance(60_000);
  }
});

test('each request on a shared connection has the token of its client', async (t) => {
  stopTime(t);
  const server = await serve(t, { secure: true });
  const tls = files(t);
  for (const token of ['a', 'b', '']) {
    await client(server, { tls, token }).ping(server.url, { renewal: false });
    await setImmediate();
  }
  assert.deepEqual(server.tokens, ['Bearer a', 'Bearer b', undefined]);
  assert.equal((await send(client(server, { tls }))).id, 0);
});

test('a client replaces the pools that it uses, once for all clients', async (t) => {
  const advance = stopTime(t);
  const [server, otherCluster] = [await serve(t), await serve(t)];
  const [first, second, holder] = [client(server), client(server), client(server)];
  const stranger = client(otherCluster);
  const findDead = ({ connections }) =>
    connections.served({ began: realTime.now(), fresh: true, graceMs: 0 });
  await send(first);
  await send(holder, { renewal: true });
  await send(stranger);

  findDead(first);
  await server.closed(0);
  assert.equal((await send(second)).id, 2);
  findDead(second);
  assert.equal((await send(first)).id, 2);
  assert.equal((await send(holder, { renewal: true })).id, 1);
  assert.equal((await send(stranger)).id, 0);

  advance(5000);
  findDead(second);
  assert.equal((await send(first)).id, 3);
});
