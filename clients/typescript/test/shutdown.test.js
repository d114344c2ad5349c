// How a shutdown ends elections and scheduled jobs, in simulated time.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import test from 'node:test';
import timers from 'node:timers/promises';
import { Holder } from 'leasenode';
import { simulate } from './simulate.js';

const sleep = (ms) =>
  new Promise((resolve) => {
    setTimeout(resolve, ms);
  });
const realSleep = timers.setTimeout;
const record = {
  ...{ key: 'k', owner: 'o', epoch: '1', session: '0', forgotten_at_epoch: '0', evicted: false },
  ...{ attributes: {}, lease_until_ms: 0, remaining_ms: 10_000, changed: true },
};
const granted = { ...record, results: [{ lease: record, changed: true }] };
const failure = (reason, metadata = {}) => ({
  error: { reason, message: reason, metadata, record, queue_position: 1 },
});
const election = { reacquire: true };

function start(t, respond = () => granted) {
  const { client, run } = simulate(t, respond);
  client.openSession = () => new Promise(() => {});
  const holder = new Holder(client, { owner: 'o' });
  /** Ends the holder after `ms`, and returns the outcome of `call`. */
  const stop = async (call, { ms = 1000, how = 'shutdown' } = {}) => {
    const outcome = Promise.allSettled([call]);
    await run(sleep(ms));
    await run(Promise.all([holder[how](), outcome]));
    return call;
  };
  return { holder, client, run, stop };
}

const standbys = {
  'in the queue': (_, { wait_ms: ms }) => sleep(ms).then(() => failure('LEASE_HELD')),
  'in a backoff': () => failure('EXHAUSTED', { retry_after_ms: '60000' }),
  'in an outage': () => failure('UNAVAILABLE'),
  'without a response': () => new Promise(() => {}),
  'at the wrong cluster': () => failure('WRONG_CLUSTER', { expected: 'a', actual: 'b' }),
  'with a late grant': () => sleep(1000).then(() => granted),
};

for (const [state, respond] of Object.entries(standbys)) {
  for (const how of ['shutdown', 'close']) {
    test(`${how} ends standbys ${state} without an error`, async (t) => {
      const { holder, stop } = start(t, respond);
      const calls = ['k', 'k', 'other'].map((key) => holder.run(key, () => {}, election));
      assert.deepEqual(await stop(Promise.all(calls), { how, ms: 990 }), Array(3).fill(undefined));
    });
  }
}

for (const state of ['UNAVAILABLE', 'LEASE_LOST']) {
  test(`shutdown ends a former leader without an error, after ${state}`, async (t) => {
    const { holder, stop } = start(t, (n, { path }) =>
      n === 0 ? granted : failure(path === '/v1/acquire' ? 'UNAVAILABLE' : state),
    );
    const work = t.mock.fn(async (signal) => {
      await once(signal, 'abort');
      throw new Error('the database has rejected the epoch');
    });
    assert.equal(await stop(holder.run('k', work, election), { ms: 9000 }), undefined);
    assert.equal(work.mock.callCount(), 1);
  });
}

const afterAbort = (react) => async (signal, lease) => {
  await once(signal, 'abort');
  return react(signal, lease);
};
const throwing = (make) =>
  afterAbort((signal) => {
    throw make(signal.reason);
  });
const calls = {
  election: (holder, work) => holder.run('k', work, election),
  job: (holder, work) => holder.scheduled('k', work, { atLeastMs: 1000 })(),
};

const obedient = {
  'a timer': (signal) => realSleep(3_600_000, undefined, { signal }),
  fetch: afterAbort((signal) => fetch('data:,', { signal })),
  'a library that wraps': throwing((cause) => new Error('query failed', { cause })),
  'a library without a cause': throwing(() => new DOMException('aborted', 'AbortError')),
  'Promise.any': throwing((reason) => new AggregateError([reason, reason])),
};
const faulty = {
  'an error': () => new Error('the checkpoint failed'),
  'a timeout': () => Object.assign(new Error('', { cause: new Error('') }), { name: 'AbortError' }),
  'a mixture': (reason) => new AggregateError([reason, new Error('disk full')]),
  'a string': () => 'failed',
};

for (const [kind, call] of Object.entries(calls)) {
  for (const how of ['shutdown', 'close']) {
    for (const [name, work] of Object.entries(obedient)) {
      test(`${how} ends the ${kind} without the abort of ${name}`, async (t) => {
        const { holder, stop } = start(t);
        assert.equal(await stop(call(holder, work), { how }), undefined);
      });
    }
    for (const [name, make] of Object.entries(faulty)) {
      test(`${how} does not hide ${name} in the work of the ${kind}`, async (t) => {
        const { holder, stop } = start(t);
        const made = t.mock.fn(make);
        await assert.rejects(
          stop(call(holder, throwing(made)), { how }),
          (error) => (how === 'close' ? error.cause : error) === made.mock.calls[0].result,
        );
      });
    }
  }

  test(`${kind} that starts after the shutdown does nothing`, async (t) => {
    const { holder, run } = start(t);
    await run(holder.shutdown());
    assert.equal(await run(call(holder, assert.fail)), undefined);
  });

  test(`shutdown keeps the result of the ${kind}`, async (t) => {
    const { holder, stop } = start(t);
    const work = afterAbort(() => 7);
    assert.equal(await stop(call(holder, work)), 7);
  });

  test(`AbortError of the ${kind} is an error without a shutdown`, async (t) => {
    const { holder, run } = start(t);
    const work = () => AbortSignal.abort().throwIfAborted();
    await assert.rejects(run(call(holder, work)), { name: 'AbortError' });
  });
}

test('shutdown ends an election whose work checks another lease', async (t) => {
  const { holder, run, stop } = start(t);
  const other = await run(holder.acquire('other'));
  const work = afterAbort(() => other.check());
  assert.equal(await stop(holder.run('k', work, election)), undefined);
});

test('a lock, an invalid option and a wait that its caller cancels still fail', async (t) => {
  const { holder, run, stop } = start(t, standbys['in the queue']);
  const signal = AbortSignal.abort(new Error('enough'));
  await assert.rejects(run(holder.run('k', assert.fail, { ...election, signal })), {
    cause: signal.reason,
  });
  await assert.rejects(stop(holder.run('k', assert.fail)), /the wait was canceled/);
  await assert.rejects(run(holder.run('k', assert.fail, { ...election, waitMs: -1 })), {
    reason: 'INVALID',
  });
});
