// Listings and the rotation of tokens, with a scripted node.

import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import test from 'node:test';
import { Client, Holder } from 'leasenode';
import { realTime } from '../dist/cjs/realtime.js';
import { simulate } from './simulate.js';

const record = (key, owner, until, fields) => ({
  ...{ key, owner, epoch: '1', session: '0', forgotten_at_epoch: '0', evicted: false },
  ...{ attributes: {}, lease_until_ms: until, remaining_ms: 10_000, changed: true, ...fields },
});
const message = (fields) => {
  const empty = { reset: false, synced: false, records: [], events: [], position: '', now_ms: 100 };
  return `data: ${JSON.stringify({ ...empty, ...fields })}\n\n`;
};
const failure = (reason) => ({
  error: { reason, message: reason, metadata: {}, record: record('k', 'x', 0), queue_position: 1 },
});

test('no listing has an owner whose lease has ended, even between its pages', async () => {
  const connections = [
    [{ reset: true, records: [record('a', 'interrupted', 900)] }],
    [
      { reset: true, records: [record('b', 'leaves', 900), record('c', 'replaced', 900)] },
      { records: [record('d', 'session', 50, { session: '4' }), record('e', 'retired', 900)] },
      { records: [record('b', 'leaves', 100), record('c', 'successor', 900, { epoch: '2' })] },
      { records: [record('e', '', 0, { epoch: '0' }), record('f', 'expires', 150)] },
      { synced: true, position: 'p', now_ms: 200 },
    ],
    [{ reset: true, synced: true, records: [record('g', 'after compaction', 900)] }],
  ];
  const requests = [];
  const fetch = async (url, { headers }) => {
    requests.push([new URL(url).searchParams.get('held_only'), headers['last-event-id']]);
    return new Response(connections.shift().map(message).join(''));
  };
  const owners = [];
  const client = new Client(['a:1'], { fetch });
  for await (const { records } of client.watch({ prefix: '', sync: true })) {
    owners.push(...records.map(({ owner }) => owner));
    if (connections.length === 0) break;
  }
  assert.deepEqual(owners, ['successor', 'session', 'after compaction']);
  assert.deepEqual(requests, [
    ['true', undefined],
    ['true', undefined],
    ['true', 'p'],
  ]);
});

/**
 * Returns a client whose node ends the first call with UNAVAILABLE, after the token file has got
 * `next`. From then on, the node accepts only the token "new".
 */
function rotating(t, next, { stale, served }) {
  const dir = mkdtempSync(join(tmpdir(), 'leasenode-'));
  t.after(() => rmSync(dir, { recursive: true }));
  const tokenFile = join(dir, 'token');
  writeFileSync(tokenFile, 'old');
  let rotated = false;
  const fetch = async (_, { headers }) => {
    if (!rotated) {
      rotated = true;
      writeFileSync(tokenFile, next);
      return stale();
    }
    return headers.authorization === 'Bearer new'
      ? served()
      : Response.json(failure('UNAUTHENTICATED'), { status: 401 });
  };
  // A slow read of the file would otherwise time out, and yield the previous token.
  // And an overlapping poll could read the old token, because this rotation takes no time.
  const setTimer = (callback, ms) => rotated && ms < 250 && setTimeout(callback, ms);
  t.mock.method(realTime, 'setTimeout', setTimer);
  return new Client(['a:1'], { fetch, tokenFile });
}

const longCalls = {
  watch: {
    stale: () =>
      new Response(`event: failure\ndata: ${JSON.stringify(failure('UNAVAILABLE'))}\n\n`),
    served: () => new Response(message({ position: 'p' })),
    async call(client) {
      const watch = client.watch({ key: 'k' });
      assert.equal((await watch.next()).value.position, 'p');
      await watch.return();
    },
  },
  wait: {
    stale: () => Response.json(failure('UNAVAILABLE'), { status: 503 }),
    served: () => Response.json(record('k', 'o', 0)),
    async call(client) {
      const lease = await client.acquire({ key: 'k', owner: 'o', ttlMs: 10_000, waitMs: Infinity });
      assert.equal(lease.epoch, 1n);
    },
  },
};

for (const [name, kind] of Object.entries(longCalls)) {
  test(`${name} continues with a rotated token`, (t) => kind.call(rotating(t, 'new', kind)));

  test(`${name} fails with a revoked token`, (t) =>
    assert.rejects(kind.call(rotating(t, 'old', kind)), { reason: 'UNAUTHENTICATED' }));
}

for (const reason of ['UNAUTHENTICATED', 'FORBIDDEN']) {
  test(`revoked standby gets ${reason}, although its polls overlap`, async (t) => {
    const { client, attempts, run } = simulate(t, async (n) => {
      await new Promise((resolve) => {
        setTimeout(resolve, 50);
      });
      return failure(['LEASE_HELD', 'UNAVAILABLE'][n] ?? reason);
    });
    const standby = new Holder(client).run('k', assert.fail, { reacquire: true });
    await assert.rejects(run(standby), { reason });
    assert.ok(attempts.length <= 4, `${attempts.length} requests`);
  });
}
