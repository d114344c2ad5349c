// Late responses, and callbacks that never finish. These tests need no cluster.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import test from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { Client, FencedError, Holder, UnavailableError } from 'leasenode';

const nodes = ['http://127.0.0.1:7201'];
const never = () => new Promise(() => {});
const record = (epoch) => ({
  key: 'k',
  owner: 'o',
  epoch,
  lease_until_ms: 0,
  session: '0',
  forgotten_at_epoch: '0',
  evicted: false,
  attributes: {},
  remaining_ms: 60_000,
  changed: true,
});

test('wait ignores a grant for a request ID that it has abandoned', async () => {
  let first;
  const fetch = async (_, { body }) => {
    const id = JSON.parse(body).request_id;
    if (!first) {
      return new Promise((respond) => {
        first = { id, respond };
      });
    }
    if (id === first.id) {
      return Response.json(
        { error: { reason: 'LEASE_LOST', message: 'lost', record: record('1') } },
        { status: 409 },
      );
    }
    first.respond(Response.json(record('1')));
    await setImmediate();
    return Response.json(record('2'));
  };
  const granted = await new Client(nodes, { fetch }).acquire({
    key: 'k',
    owner: 'o',
    ttlMs: 60_000,
    waitMs: Infinity,
  });
  assert.equal(granted.epoch, 2n);
});

test('call times out while it waits for its token', async () => {
  const client = new Client(nodes, { token: never, timeoutMs: 1 });
  await assert.rejects(client.release({ key: 'k', owner: 'o', epoch: 1n }), UnavailableError);
});

test(
  'holder reports failed renewals and fences while its callbacks hang',
  { timeout: 30_000 },
  async (t) => {
    const keepAlive = setInterval(() => {}, 1000); // a lease alone lets the process exit
    t.after(() => clearInterval(keepAlive));
    let now = 0;
    const client = new Client(nodes, {
      clock: () => now,
      token: () => (now === 0 ? '' : never()),
      fetch: async () => Response.json(record('1')),
    });
    const onRenewalError = () => {
      now = 300;
      return never();
    };
    const holder = new Holder(client, { owner: 'o', ttlMs: 300, onRenewalError });
    t.after(() => holder.close());
    const { signal } = await holder.acquire('k');
    now = 150;
    await once(signal, 'abort');
    assert.ok(signal.reason instanceof FencedError);
  },
);
