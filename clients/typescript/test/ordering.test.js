// Late responses, and callbacks that never finish. These tests need no cluster.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import test from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { Client, FencedError, Holder, UnavailableError } from 'leasenode';

const nodes = ['https://127.0.0.1:7201'];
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

// A waiting acquire sends overlapping requests. This fake cluster responds to them out of order:
//
//   request 1  hangs
//   request 2  has the same request ID, and is told that the lease of that ID is already lost
//   request 3  has a new ID. Only now does request 1 return its grant of epoch 1.
//
// The client must ignore that grant, and return the grant of request 3, at epoch 2.
test('wait ignores a grant for a request ID that it has abandoned', async () => {
  let first; // the ID of request 1, and the function that responds to it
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
    await setImmediate(); // lets the client handle that response first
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

// The test sets the holder's clock, `now`. The lease is acquired at 0 with a TTL of 300 ms. From
// then on, the token callback hangs, so the renewal fails. onRenewalError then moves the clock past
// the deadline, and hangs too. The lease must still be fenced.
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
