// Input validation, error classification and clocks. These tests need no cluster.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { connect } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import test from 'node:test';
import { Worker } from 'node:worker_threads';
import {
  Client,
  FencedError,
  HeldError,
  Holder,
  InvalidError,
  LeaseError,
  LostError,
  OutcomeUnknownError,
  UnavailableError,
} from 'leasenode';
import { systemClock, withUptime, withWallClock } from '../dist/cjs/clock.js';
import { Limit } from '../dist/cjs/limit.js';
import { Timing } from '../dist/cjs/timing.js';
import { eventually } from './cluster.js';

const sent = [];
const client = new Client(['http://127.0.0.1:7201'], {
  fetch: async (url) => {
    sent.push(url);
    throw new Error('sent');
  },
  timeoutMs: 1,
});
const lease = { key: 'k', owner: 'o', epoch: 1n };

/** Checks that `call` throws or rejects with an InvalidError for `field`. */
async function invalid(call, field) {
  await assert.rejects(
    async () => call(),
    (error) => error instanceof InvalidError && error.reason === 'INVALID' && error.field === field,
    field,
  );
}

test('misspelled option is an error, and nothing is sent', async () => {
  await invalid(
    () => client.acquire({ key: 'k', owner: 'o', ttlMs: 1000, request_id: 'a' }),
    'request_id',
  );
  await invalid(() => client.acquire({ key: 'k', owner: 'o', ttl: 1000 }), 'ttl');
  await invalid(() => client.renew({ ...lease, ttlMs: 1000, Epoch: 1n }), 'Epoch');
  await invalid(() => client.renewBatch([{ ...lease, ttlMs: 1000, wait: 1 }]), 'wait');
  await invalid(() => client.list({ held_only: true }), 'held_only');
  await invalid(() => client.watch({ keys: 'k' }), 'keys');
  await invalid(() => new Client(['http://a:1'], { timeout: 1 }), 'timeout');
  await invalid(() => new Client(['http://a:1'], { clusterId: 'a b' }), 'clusterId');
  await invalid(() => new Holder(client, { owner: 'o', ttlMs: 1000, margin: 10 }), 'margin');
  assert.deepEqual(sent, []);
});

test('epochs must be bigints within range', async () => {
  for (const epoch of ['1x', '1', 1, 1.5, 2 ** 53, NaN, null, undefined, 0n, -1n, 2n ** 63n]) {
    await invalid(() => client.renew({ ...lease, ttlMs: 1000, epoch }), 'epoch');
    await invalid(() => client.release({ ...lease, epoch }), 'epoch');
    await invalid(() => client.forget({ ...lease, epoch }), 'epoch');
    await invalid(() => client.releaseBatch([lease, { ...lease, epoch }]), 'epoch');
  }
  assert.deepEqual(sent, []);
});

test('session IDs and counters must be bigints within range', async () => {
  await invalid(() => client.renew({ ...lease, ttlMs: 1000, session: 1 }), 'session');
  await invalid(() => client.renewSession({ session: 0n, owner: 'o' }), 'session');
  await invalid(
    () => client.renewSession({ session: 1n, owner: 'o', acknowledged: -1n }),
    'acknowledged',
  );
  await invalid(
    () => client.renewSession({ session: 1n, owner: 'o', releases: [{ ...lease, to: 'p' }] }),
    'to',
  );
  assert.deepEqual(sent, []);
});

test('keys, owners and durations outside their limits are rejected', async () => {
  for (const key of ['', 'a\nb', '\ud800', 'é'.repeat(257), 7, undefined, new Uint8Array([1])]) {
    await invalid(() => client.get(key), 'key');
  }
  await invalid(() => client.acquire({ key: 'k', owner: ' \u2003', ttlMs: 1000 }), 'owner');
  for (const ttlMs of [99, 86_400_001, 1000.5, '10s', Infinity]) {
    await invalid(() => client.acquire({ key: 'k', owner: 'o', ttlMs }), 'ttlMs');
  }
  await invalid(
    () => client.acquire({ key: 'k', owner: 'o', ttlMs: 1000, attributes: { port: 80 } }),
    'attributes.port',
  );
  for (const timeoutMs of ['5s', -1, NaN, 2 ** 31]) {
    await invalid(() => client.get('k', { timeoutMs }), 'timeoutMs');
  }
  assert.deepEqual(sent, []);
});

test('holder requires valid durations and an owner', async () => {
  for (const marginMs of [0, -1, 1000, 2000, NaN, '1']) {
    await invalid(() => new Holder(client, { owner: 'o', ttlMs: 1000, marginMs }), 'marginMs');
  }
  await invalid(() => new Holder(client, { owner: 'o', ttlMs: 50, marginMs: 10 }), 'ttlMs');
  await invalid(() => new Holder(client, { owner: '', ttlMs: 1000 }), 'owner');
});

test('endpoints are URLs', async () => {
  for (const endpoints of [
    [],
    'http://a:1',
    ['10.0.0.1'],
    ['ftp://a'],
    ['http://'],
    ['http://a:1?x=1'],
    [undefined],
  ]) {
    await invalid(() => new Client(endpoints), 'endpoints');
  }
});

test('token is read again for each attempt', async () => {
  const seen = [];
  const enough = new AbortController();
  const fetch = async (_, { headers }) => {
    seen.push(headers.authorization);
    if (seen.length === 2) {
      enough.abort();
    }
    throw new TypeError('fetch failed');
  };
  const client = new Client(['https://127.0.0.1:7201'], {
    fetch,
    token: async () => `token ${seen.length}`,
  });
  await assert.rejects(client.get('k', { signal: enough.signal }), UnavailableError);
  assert.deepEqual(seen, ['Bearer token 0', 'Bearer token 1']);
});

test('errors are UNAVAILABLE only if the request cannot have reached a node', async () => {
  const outcome = async (cause) => {
    const fetch = async () => {
      throw new TypeError('fetch failed', { cause });
    };
    return new Client(['http://127.0.0.1:7201'], { fetch, timeoutMs: 1 })
      .release(lease)
      .catch(({ reason }) => reason);
  };
  const refused = { syscall: 'connect', code: 'ECONNREFUSED' };
  for (const cause of [
    refused,
    { errors: [refused, refused] },
    { syscall: 'getaddrinfo' },
    { code: 'UND_ERR_CONNECT_TIMEOUT' },
    { code: 'UNABLE_TO_VERIFY_LEAF_SIGNATURE' },
  ]) {
    assert.equal(await outcome(cause), 'UNAVAILABLE', JSON.stringify(cause));
  }
  for (const cause of [
    undefined,
    { syscall: 'read', code: 'ECONNRESET' },
    { code: 'UND_ERR_SOCKET' },
    { errors: [refused, { syscall: 'read' }] },
  ]) {
    assert.equal(await outcome(cause), 'OUTCOME_UNKNOWN', JSON.stringify(cause));
  }
});

// None of these bodies is a node's. A proxy's 4xx status means that it did not forward the request,
// except for 405, 408 and 499. With any other status, the release may have been applied.
test('proxy responses are not mistaken for node responses', async () => {
  const outcome = async (status, text) => {
    const fetch = async () => new Response(text, { status });
    return new Client(['http://127.0.0.1:7201'], { fetch, timeoutMs: 1 })
      .release(lease)
      .catch(({ reason }) => reason);
  };
  for (const [status, text] of [
    [404, '<html>'],
    [403, '{"error":"denied"}'],
    [429, '{"error":{"code":429}}'],
  ]) {
    assert.equal(await outcome(status, text), 'UNAVAILABLE', `${status} ${text}`);
  }
  for (const [status, text] of [
    [200, '<html>'],
    [200, '{}'],
    [405, ''],
    [408, ''],
    [499, ''],
    [500, '{"error":{}}'],
    [502, '<html>'],
    [503, 'upstream reset'],
    [504, ''],
  ]) {
    assert.equal(await outcome(status, text), 'OUTCOME_UNKNOWN', `${status} ${text}`);
  }
});

// Timing takes a TTL and a margin. Their difference is the "window" in which a lease may be used.
test('renewal interval is a third of the TTL, and shrinks near the deadline', () => {
  const timing = new Timing(10_000, 2000);
  assert.equal(timing.interval, 10_000 / 3);
  // At least two intervals must fit into the window.
  assert.equal(new Timing(10_000, 8000).interval, 1000, 'a small window has two');

  // For a lease that ends at 20 s, `left` counts down to the deadline at 18 s, and then to the end.
  // After that, it is a full window.
  assert.equal(timing.deadline(20_000), 18_000);
  assert.deepEqual(
    [10_000, 18_000, 20_000].map((now) => timing.left(20_000, now)),
    [8000, 2000, 8000],
  );

  // A retry waits an eighth of `left`, but from 20 ms to 1 s.
  assert.deepEqual(
    [8000, 800, 8].map((left) => timing.retryDelay(left)),
    [1000, 100, 20],
  );
});

test('each failure has its own type and a stable reason', () => {
  const record = { key: 'k', owner: 'o', epoch: 1n };
  const errors = [
    new HeldError('held', record, 0),
    new LostError('lost', record),
    new FencedError('k', 1n, 'lease_lost', 'expired'),
    new UnavailableError('not done'),
    new OutcomeUnknownError('unknown'),
    new InvalidError('key', 'is odd', 'even'),
  ];
  assert.ok(errors.every((error) => error instanceof LeaseError && error instanceof Error));
  assert.deepEqual(
    errors.map((error) => error.reason),
    ['LEASE_HELD', 'LEASE_LOST', 'FENCED', 'UNAVAILABLE', 'OUTCOME_UNKNOWN', 'INVALID'],
  );
});

// `fine` stands for performance.now(), which is precise but stops while the machine is suspended.
// The uptime keeps counting, but in steps of 10 ms.
test('clock counts suspended time that performance.now() omits', () => {
  let fine = 100;
  let uptime = 50_000;
  const clock = withUptime(
    () => fine,
    () => Math.floor(uptime / 10) * 10,
  );
  const began = clock();
  fine += 1000;
  uptime += 1000;
  assert.ok(Math.abs(clock() - began - 1000) <= 10);
  uptime += 3_600_000; // suspended
  assert.ok(Math.abs(clock() - began - 3_601_000) <= 10);
  const now = clock();
  uptime -= 5000; // an invalid reading
  assert.equal(clock(), now);
});

test('browser clock counts only forward jumps of the wall clock as suspended time', () => {
  let fine = 100;
  let wall = 1e12;
  const clock = withWallClock(
    () => fine,
    () => wall,
  );
  const began = clock();
  fine += 1000;
  wall += 1100; // slewing
  assert.equal(clock() - began, 1000);
  wall -= 86_400_000; // set back
  assert.equal(clock() - began, 1000);
  wall += 60_000; // suspended
  assert.equal(clock() - began, 61_000);
});

// This thread blocks until its timeout of 50 ms has passed, and a server on another thread has
// replied. The timer and the reply are then both ready, and the reply must win.
test('response that arrives during an event loop stall is read before the timeout fires', async () => {
  const replied = new Int32Array(new SharedArrayBuffer(4)); // the server sets it to 1
  const server = new Worker(
    `
    const { parentPort, workerData } = require('node:worker_threads');
    const reply = (socket) => socket.once('data', () => socket.write('reply', () => Atomics.store(workerData, 0, 1)));
    const server = require('node:net').createServer(reply).listen(0, '127.0.0.1', () => parentPort.postMessage(server.address().port));
  `,
    { eval: true, workerData: replied },
  );
  try {
    const [port] = await once(server, 'message');
    const socket = connect(port, '127.0.0.1');
    await once(socket, 'connect');
    socket.write('question');
    const limit = new Limit(50); // the client's timeout
    const end = performance.now() + 100;
    while (performance.now() < end || Atomics.load(replied, 0) === 0) {
      // Block the event loop, as a long computation does.
    }
    await once(socket, 'data');
    assert.equal(limit.signal.aborted, false);
    limit.end();
    socket.destroy();
  } finally {
    await server.terminate();
  }
});

test('system clock advances', () => {
  const clock = systemClock();
  const [a, b] = [clock(), performance.now()];
  while (performance.now() < b + 50);
  assert.ok(clock() - a >= 40 && clock() - a < 10_000);
});

test('JSON of an error has its message and cause, but not the request ID', () => {
  const cause = new Error('reset');
  cause.cause = cause;
  assert.deepEqual(
    JSON.parse(JSON.stringify(new OutcomeUnknownError('unknown', cause, 'secret'))),
    {
      name: 'OutcomeUnknownError',
      reason: 'OUTCOME_UNKNOWN',
      message: 'unknown',
      cause: 'Error: reset',
      metadata: {},
    },
  );
});

test('default owner is unique', () => {
  assert.match(new Holder(client).owner, new RegExp(`^.+:${process.pid}:\\w+$`));
  assert.notEqual(new Holder(client).owner, new Holder(client).owner);
});

test('client without endpoints reads the environment, and keeps the last valid token', async (t) => {
  const dir = mkdtempSync(join(tmpdir(), 'leasenode-'));
  const file = join(dir, 'token');
  const { env } = process;
  t.after(() => {
    process.env = env;
    rmSync(dir, { recursive: true });
  });
  process.env = {
    LEASENODE_ENDPOINTS: 'a:1, ',
    LEASENODE_CLUSTER_ID: 'c',
    LEASENODE_TOKEN_FILE: file,
    LEASENODE_TIMEOUT: '1m30s',
  };
  await invalid(() => new Client(), 'tokenFile');
  for (const content of ['a\nb', 'a'.repeat(16 * 1024 + 1)]) {
    writeFileSync(file, content);
    await invalid(() => new Client(), 'tokenFile');
  }
  writeFileSync(file, 'old\n');
  const fetch = async (url, { headers }) =>
    Response.json(
      { error: { reason: 'FORBIDDEN', message: `${url} ${headers.authorization}`, metadata: {} } },
      { status: 403 },
    );
  const client = new Client({ fetch, onWarning() {} });
  assert.equal(client.clusterId, 'c');
  // An empty file is invalid, so the client keeps sending "new".
  for (const token of ['new\n', '']) {
    writeFileSync(file, token);
    await eventually('the token is reloaded', () =>
      client.list().catch(({ message }) => message === 'https://a:1/v1/leases Bearer new'),
    );
  }
});

test('unusable TLS options fail at once', async () => {
  await invalid(() => new Client(['http://a:1'], { tls: {} }), 'endpoints');
  for (const tls of [
    { certFile: 'only' },
    { caFile: 'missing' },
    { caFile: import.meta.filename },
  ]) {
    await invalid(() => new Client(['a:1'], { tls }), 'tls');
  }
});
