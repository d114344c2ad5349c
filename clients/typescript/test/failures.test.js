// Real processes that die, hang and race.
//
// A Network sits between a client and the nodes. While it is `down`, no request is sent. While it
// is `deaf`, requests are executed, but their responses are lost.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { createInterface } from 'node:readline';
import test, { after, before } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { Client, Holder, OutcomeUnknownError, UnavailableError } from 'leasenode';
import { Cluster, Network, eventually, testTimeoutMs } from './cluster.js';

let cluster;
const workers = [];
const holders = [];
before(async () => {
  cluster = await Cluster.start();
});
after(async () => {
  workers.forEach((worker) => worker.process.kill('SIGKILL'));
  holders.forEach((holder) => holder.close()); // open holders keep this process running
  await cluster?.stop();
});

function holderOf(client, options) {
  const holder = new Holder(client, options);
  holders.push(holder);
  return holder;
}

/** Renews a lease, and retries if the leader changes. */
function renewed(lease) {
  return eventually(`${lease.key} is renewed`, () =>
    lease.renew({ timeoutMs: testTimeoutMs }).then(
      () => true,
      (error) => {
        if (error instanceof OutcomeUnknownError || error instanceof UnavailableError) {
          return false;
        }
        throw error;
      },
    ),
  );
}

/**
 * A process that runs worker.js, and prints "ready". The first query makes it acquire the key, and
 * returns "granted OWNER EPOCH" or "REASON OWNER EPOCH". Later ones return "held", or why not.
 */
class Worker {
  constructor(key, owner, ttlMs) {
    const args = [
      fileURLToPath(new URL('worker.js', import.meta.url)),
      cluster.endpoints.join(','),
      key,
      owner,
      String(ttlMs),
    ];
    this.process = spawn(process.execPath, args, { stdio: ['pipe', 'pipe', 'inherit'] });
    this.lines = createInterface({ input: this.process.stdout })[Symbol.asyncIterator]();
    workers.push(this);
  }

  /** Returns the next line that it prints. */
  async line() {
    return (await this.lines.next()).value;
  }

  async query() {
    this.process.stdin.write('\n');
    return this.line();
  }
}

/** Makes one process per owner acquire the key at once. Kills them, and returns their results. */
async function race(key, owners, ttlMs) {
  const racers = owners.map((owner) => new Worker(key, owner, ttlMs));
  assert.deepEqual(
    await Promise.all(racers.map((racer) => racer.line())),
    owners.map(() => 'ready'),
  );
  const results = await Promise.all(racers.map((racer) => racer.query()));
  racers.forEach((racer) => racer.process.kill('SIGKILL')); // as if they had crashed
  return results;
}

test('acquire race: one of six processes wins, and the others see the owner', async () => {
  const results = await race('race', ['p1', 'p2', 'p3', 'p4', 'p5', 'p6'], 10_000);
  const granted = results.filter((result) => result.startsWith('granted'));
  assert.equal(granted.length, 1, results.join(', '));
  const [, owner, epoch] = granted[0].split(' ');
  assert.equal(epoch, '1');
  assert.deepEqual(
    results.filter((result) => result !== granted[0]),
    Array(5).fill(`LEASE_HELD ${owner} 1`),
  );

  await eventually(
    'the lease of the crashed owner has ended',
    async () => (await cluster.client().get('race')).remainingMs === 0,
  );
  const again = await race('race', ['q1', 'q2', 'q3', 'q4', 'q5', 'q6'], 60_000);
  assert.deepEqual(
    again.filter((result) => result.startsWith('granted')).map((result) => result.split(' ')[2]),
    ['2'],
    again.join(', '),
  );
  assert.deepEqual(
    (await cluster.client().history({ key: 'race' })).items
      .filter(({ op }) => op === 'acquire')
      .map(({ epoch }) => epoch),
    [1n, 2n],
  );
});

test('paused process is fenced at its first check after the deadline', async () => {
  const worker = new Worker('stopped', 'w', 5000);
  await worker.line();
  assert.match(await worker.query(), /^granted w/);
  assert.equal(await worker.query(), 'held');
  worker.process.kill('SIGSTOP');
  const holder = holderOf(cluster.client(), { owner: 'next', ttlMs: 10_000 });
  const lease = await holder.waitFor('stopped');
  const reply = worker.query(); // queued before the worker resumes
  worker.process.kill('SIGCONT');
  assert.match(await reply, /^lease_(expired_locally|lost)/);
  await lease.release();
});

test('lost response has an unknown outcome, and a retry with its request ID is idempotent', async () => {
  const network = new Network();
  const client = cluster.client({ fetch: network.fetch, timeoutMs: 1000 });
  const request = { key: 'unknown', owner: 'o', ttlMs: 60_000 };
  network.down = true;
  await assert.rejects(client.acquire(request), UnavailableError);
  network.down = false;
  network.deaf = true;
  let requestId;
  await assert.rejects(client.acquire(request), (error) => {
    ({ requestId } = error);
    return error instanceof OutcomeUnknownError;
  });
  network.deaf = false;
  const reply = await client.acquire({ ...request, requestId, timeoutMs: testTimeoutMs });
  assert.equal(reply.epoch, 1n);
  await assert.rejects(client.acquire({ ...request, timeoutMs: testTimeoutMs }), {
    reason: 'LEASE_HELD',
  });
});

// The first request is executed, but its response is lost, and no later request is sent.
test('wait keeps an unknown outcome when all nodes become unreachable', async () => {
  const network = new Network();
  const client = cluster.client({ fetch: network.fetch, timeoutMs: 100 });
  network.deaf = true;
  network.onResponse = () => {
    network.down = true;
  };
  await assert.rejects(
    client.acquire({ key: 'unheard', owner: 'o', ttlMs: 60_000, waitMs: 100 }),
    (error) => {
      assert.ok(error instanceof OutcomeUnknownError, error.message);
      return error.requestId !== undefined;
    },
  );
});

// The first attempt may have been granted, so a rejection of its retry proves nothing about it.
test('rejected retry leaves the outcome unknown', async () => {
  /** Returns a client whose first response is lost, and whose retries get `later`. */
  const afterLoss = (status, later) => {
    let attempts = 0;
    return cluster.client({
      timeoutMs: testTimeoutMs,
      fetch: async () => {
        if (attempts++ === 0) {
          throw new TypeError('the response was lost by the test');
        }
        return Response.json(later, { status });
      },
    });
  };
  const rejection = (reason) => ({ error: { reason, message: 'turned away', metadata: {} } });
  const unknown = (error) =>
    error instanceof OutcomeUnknownError &&
    error.requestId !== undefined &&
    error.message.includes('turned away');
  const request = { key: 'turned-away', owner: 'o', ttlMs: 60_000 };
  await assert.rejects(afterLoss(429, rejection('EXHAUSTED')).acquire(request), unknown);
  await assert.rejects(
    afterLoss(403, rejection('FORBIDDEN')).acquire({ ...request, waitMs: testTimeoutMs }),
    unknown,
  );
  // The limit on the TTL can change between attempts, so the first may still have been granted. A
  // request that is INVALID for another reason was invalid the first time too.
  const tooLong = {
    error: { reason: 'INVALID', message: 'turned away', metadata: { field: 'ttl_ms' } },
  };
  await assert.rejects(afterLoss(400, tooLong).acquire(request), unknown);
  await assert.rejects(afterLoss(400, rejection('INVALID')).acquire(request), {
    reason: 'INVALID',
  });
  const [outcome] = await afterLoss(200, { results: [rejection('UNAVAILABLE')] }).renewBatch([
    { ...request, epoch: 1n },
  ]);
  assert.equal(outcome.reason, 'OUTCOME_UNKNOWN');
});

// A wait is a series of overlapping requests. They reach the cluster until the waiter is queued.
// The next one hangs, and all later ones are rejected. The hanging one might still be granted.
test('wait that is rejected while queued has an unknown outcome', async () => {
  const request = { key: 'queued', ttlMs: 60_000, timeoutMs: testTimeoutMs };
  await cluster.client().acquire({ ...request, owner: 'first' });
  let queued = false;
  let oneRequestHangs = false;
  const client = cluster.client({
    fetch: async (url, init) => {
      if (oneRequestHangs) {
        return Response.json(
          { error: { reason: 'FORBIDDEN', message: 'turned away', metadata: {} } },
          { status: 403 },
        );
      }
      if (queued) {
        oneRequestHangs = true;
        return sleep(testTimeoutMs, undefined, { signal: init.signal });
      }
      return fetch(url, init);
    },
  });
  const onWaiting = () => {
    queued = true;
  };
  await assert.rejects(
    client.acquire({ ...request, owner: 'o', ttlMs: 2000, waitMs: testTimeoutMs, onWaiting }),
    { reason: 'OUTCOME_UNKNOWN', message: /turned away/ },
  );
});

test('abort signal cancels each call, and is the cause of its error', async () => {
  const network = new Network();
  const client = cluster.client({ fetch: network.fetch });
  const cancel = new AbortController();
  network.down = true;
  const calls = [
    client.get('signal', { signal: cancel.signal, timeoutMs: Infinity }),
    client.renew({
      key: 'signal',
      owner: 'o',
      epoch: 1n,
      ttlMs: 1000,
      signal: cancel.signal,
      timeoutMs: Infinity,
    }),
    client.acquire({
      key: 'signal',
      owner: 'o',
      ttlMs: 1000,
      waitMs: Infinity,
      signal: cancel.signal,
    }),
  ];
  const ended = Promise.allSettled(calls);
  cancel.abort(new Error('enough'));
  assert.deepEqual(
    (await ended).map(({ reason }) => reason.cause.message),
    ['enough', 'enough', 'enough'],
  );
});

// a holds a key, b waits for it, and a watch records the grants. First the leader is killed, and
// then its successor is paused. a must keep its lease throughout, and then hand it to b.
test('leases, waits and watches survive a leader crash and a hung node', async (t) => {
  const events = [];
  const end = new AbortController();
  t.after(() => end.abort()); // after a failure the watch would keep this process running
  let complete = false;
  const watching = (async () => {
    for await (const message of cluster
      .client()
      .watch({ prefix: 'failover', sync: true, signal: end.signal })) {
      complete ||= message.synced;
      events.push(
        ...message.events.map(({ event, record }) => `${event} ${record.owner} ${record.epoch}`),
      );
    }
  })();
  await eventually('the watch has begun', () => complete);
  const a = holderOf(cluster.client(), { owner: 'a', ttlMs: 20_000 });
  const b = holderOf(cluster.client(), { owner: 'b', ttlMs: 20_000 });
  const first = await a.acquire('failover');
  const { signal } = first;
  let waiting;
  const second = b.waitFor('failover', {
    onWaiting: () => {
      waiting = true;
    },
  });
  await eventually('b waits', () => waiting);

  const leader = await cluster.leader();
  await cluster.kill(leader);
  await renewed(first);
  assert.equal(first.epoch, 1n);
  cluster.run(leader);
  const restarted = new Client([`http://${leader.api}`], {
    timeoutMs: testTimeoutMs,
    fixedEndpoints: true,
  });
  await restarted.get('failover'); // needed for a quorum when the next node hangs
  const hanging = await cluster.leader();
  hanging.process.kill('SIGSTOP');
  try {
    await renewed(first);
    assert.equal(signal.aborted, false, 'it was held all the time');
    await first.release({ timeoutMs: testTimeoutMs });
    assert.equal((await second).epoch, 2n);
  } finally {
    hanging.process.kill('SIGCONT');
  }
  await eventually('the watch reports the grant', () => events.includes('acquired b 2'));
  end.abort();
  await watching;
  assert.deepEqual(
    events.filter((event) => event.startsWith('acquired')),
    ['acquired a 1', 'acquired b 2'],
  );
});

// `alone` knows only the leader, which is then cut off from its peers. `everywhere` can reach the
// new leader, so it takes over the key of `alone`, and keeps its own other lease.
test('owner behind a partitioned leader stops before the next owner starts', async (t) => {
  const cluster = await Cluster.start({ partitionable: true });
  t.after(() => cluster.stop());
  const leader = await cluster.leader();
  const alone = holderOf(new Client([`http://${leader.api}`], { fixedEndpoints: true }), {
    owner: 'alone',
    ttlMs: 5000,
  });
  const everywhere = holderOf(cluster.client(), { owner: 'everywhere', ttlMs: 30_000 });
  t.after(() => [alone, everywhere].forEach((holder) => holder.close()));
  const first = await alone.waitFor('partition');
  const other = await everywhere.acquire('partition/other');
  cluster.links.cut(leader);
  try {
    let until = 0; // the last time at which it was held
    const watching = (async () => {
      for (; first.held; await sleep(1)) {
        until = performance.now();
      }
    })();
    const second = await everywhere.waitFor('partition');
    const granted = performance.now();
    await watching;
    assert.ok(until < granted, `two owners for ${until - granted} ms`);
    assert.equal(second.epoch, first.epoch + 1n);
    assert.throws(() => first.check(), {
      fenceReason: 'lease_expired_locally',
      fenceCause: 'unreachable',
    });
    await renewed(other);
    assert.equal(other.epoch, 1n);
  } finally {
    cluster.links.heal();
  }
  await assert.rejects(
    renewed(first),
    (error) => error.reason === 'LEASE_LOST' || error.fenceCause === 'superseded',
  );
});
