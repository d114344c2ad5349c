// A client must stay with one cluster, because another could grant the same epochs again. So could
// its own cluster after a "rollback" to older data, which the client detects by a log index that
// goes back. The client may only follow a "successor": a cluster that was restored from a backup of
// its own.

import assert from 'node:assert/strict';
import { cpSync, renameSync, rmSync } from 'node:fs';
import test from 'node:test';
import { Client, Holder, RolledBackError, WrongClusterError } from 'leasenode';
import { Cluster, eventually, testTimeoutMs } from './cluster.js';

const request = { key: 'k', owner: 'o', ttlMs: 600_000 };

/** Returns the next message of a watch that has `flag` set. */
async function next(watch, flag) {
  for (;;) {
    const { value } = await watch.next();
    if (value[flag]) {
      return value;
    }
  }
}

// The subtests share two clusters and run in order: the second rolls `old` back, and the third
// restores it on the nodes of `other`.
test('real clusters', async (t) => {
  const end = new AbortController();
  t.after(() => end.abort());
  const old = await Cluster.start();
  t.after(() => old.stop());
  const other = await Cluster.start();
  t.after(() => other.stop());
  const [oldId, otherId] = await Promise.all(
    [old, other].map(async (cluster) => {
      const client = cluster.client({ timeoutMs: testTimeoutMs });
      await client.get('k');
      return client.clusterId;
    }),
  );
  const both = [...old.endpoints, ...other.endpoints];
  const reports = [];
  const client = new Client(both, {
    clusterId: oldId,
    timeoutMs: testTimeoutMs,
    onClusterError: (error) => reports.push(error),
  });
  const holder = new Holder(client, { owner: 'o', ttlMs: request.ttlMs });
  t.after(() => holder.close());

  await t.test(
    'client stays with the first cluster when its addresses lead to another',
    async () => {
      let target = old;
      let reported;
      // With several endpoints, the client could send a slow request to a second node too. That
      // attempt, if still in flight, would make the outcome unknown.
      const moved = new Client(old.endpoints.slice(0, 1), {
        timeoutMs: testTimeoutMs,
        onClusterError: (error) => {
          reported = error;
        },
        fetch: (url, init) => fetch(url.replace(new URL(url).origin, target.endpoints[0]), init),
      });
      await moved.get('moved');
      target = other;
      await assert.rejects(moved.acquire(request), {
        name: 'WrongClusterError',
        message: /restart the client without the old ID/,
        expected: oldId,
        actual: otherId,
      });

      // A waiting acquire outlasts the mismatch, and succeeds when the address is right again.
      reported = undefined;
      const waiting = moved.acquire({ ...request, key: 'moved', waitMs: testTimeoutMs });
      await eventually(
        'the wait reports the mismatch',
        () => reported instanceof WrongClusterError,
      );
      target = old;
      assert.equal((await waiting).epoch, 1n);
    },
  );

  await t.test('rollback fences all leases', async () => {
    const restart = async (change) => {
      await Promise.all(old.nodes.map((node) => old.kill(node)));
      old.nodes.forEach((node) => change(old.dataDir(node)));
      old.nodes.forEach((node) => old.run(node));
    };
    const leases = [await holder.acquire('a'), await holder.acquire('b')];
    const signals = leases.map(({ signal }) => signal);

    // Copy the data directories, add 100 grants, and then replace the directories with the copies.
    await restart((dir) => cpSync(dir, `${dir}.copy`, { recursive: true }));
    for (let i = 0; i < 100; i++) {
      await client.acquire({ ...request, key: `lost/${i}` });
    }
    await restart((dir) => {
      rmSync(dir, { recursive: true });
      renameSync(`${dir}.copy`, dir);
    });
    await assert.rejects(holder.acquire('lost/0'), /RolledBackError: .*leasenode init --restore/);
    assert.deepEqual(
      signals.map(({ reason }) => reason?.fenceCause),
      ['rolled_back', 'rolled_back'],
    );
    assert.ok(reports.includes(signals[0].reason.cause));
    await assert.rejects(holder.waitFor('k'), RolledBackError);
    await assert.rejects(client.watch({ key: 'k' }).next(), RolledBackError);
    // The rejected wait has not acquired the key.
    assert.equal((await old.client({ timeoutMs: testTimeoutMs }).get('k')).epoch, 0n);
  });

  await t.test('runs and watches follow a restore', async () => {
    const watcher = new Client(both, { clusterId: oldId });
    const watch = watcher.watch({ key: 'a', sync: true, signal: end.signal });
    const { position } = await next(watch, 'synced');

    // The holder has seen the rollback, so this run waits until there is a successor.
    const running = holder.run('k', (_, lease) => lease.epoch);
    const backup = `${old.dataDir(old.nodes[0])}.backup`;
    await old.command('backup', 'save', backup);
    for (const node of other.nodes) {
      await other.kill(node);
      rmSync(other.dataDir(node), { recursive: true });
    }
    other.nodes.forEach((node) => other.run(node));
    await other.command('init', '--restore', backup, '--no-holders-left');
    const successor = other.client({ timeoutMs: testTimeoutMs });
    await successor.get('k');
    // After a restore, epochs start at the Unix time in microseconds.
    assert.ok((await running) > 10n ** 15n);

    // Once `old` is gone, the watch starts over at the successor, where its position is invalid.
    await Promise.all(old.nodes.map((node) => old.kill(node)));
    await next(watch, 'reset');
    assert.equal(client.clusterId, successor.clusterId);
    assert.equal(watcher.clusterId, successor.clusterId);
    await assert.rejects(watcher.watch({ key: 'a', after: position }).next(), {
      reason: 'INVALID',
      field: 'after',
    });
  });
});

/** Returns a client that receives `responses` in order. */
function scripted(...responses) {
  return new Client(['http://127.0.0.1:7201'], {
    timeoutMs: testTimeoutMs,
    fetch: async () => responses.shift(),
  });
}

/** Returns a successful response of cluster `id`, at a log index. */
const granted = (id, index) =>
  Response.json(
    {
      key: 'k',
      owner: 'o',
      epoch: '1',
      lease_until_ms: 0,
      session: '0',
      forgotten_at_epoch: '0',
      evicted: false,
      attributes: {},
      remaining_ms: 60_000,
      changed: true,
    },
    { headers: { 'leasenode-cluster-id': id, 'leasenode-index': index } },
  );

/** Returns the response of cluster `actual` to a request that is meant for cluster `expected`. */
const rejected = ({ expected, actual, successor }) =>
  Response.json(
    {
      error: {
        reason: 'WRONG_CLUSTER',
        message: '',
        metadata: { expected, actual, successor: String(successor) },
      },
    },
    { status: 412 },
  );

// A new client sends two acquires at once. A grants the first, so the client stays with A. B grants
// the second, and then rejects the client's retry.
test('grant from a second cluster is discarded, and its outcome is unknown', async () => {
  const client = scripted(
    granted('A', 1),
    granted('B', 1),
    rejected({ expected: 'A', actual: 'B', successor: false }),
  );
  await Promise.all([
    client.acquire(request),
    assert.rejects(client.acquire(request), {
      reason: 'OUTCOME_UNKNOWN',
      message: /cluster A.*cluster B/,
    }),
  ]);
});

test('client follows only a successor of its own cluster', async () => {
  for (const rejection of [
    { expected: 'A', actual: 'B', successor: false },
    { expected: 'X', actual: 'B', successor: true },
  ]) {
    const mismatch = rejected({ expected: 'A', actual: 'C', successor: false }); // ends any retries
    const client = scripted(granted('A', 9), rejected(rejection), mismatch);
    await client.get('k');
    await assert.rejects(client.get('k'), WrongClusterError);
    assert.equal(client.clusterId, 'A');
  }
});

// The second get follows A to its successor B. In the third, A claims to be the successor of B.
test('client never returns to a replaced cluster', async () => {
  const client = scripted(
    granted('A', 9),
    rejected({ expected: 'A', actual: 'B', successor: true }),
    granted('B', 1),
    rejected({ expected: 'B', actual: 'A', successor: true }),
  );
  await client.get('k');
  await client.get('k');
  await assert.rejects(client.get('k'), { reason: 'WRONG_CLUSTER', expected: 'B', actual: 'A' });
});

// Concurrent gets return the indexes 9 and 8, which is harmless. The next get is sent after 9 was
// seen, so its index 8 shows a rollback. A later index of 10 must not clear the error.
test('reordered responses are not a rollback, and catching up does not end one', async () => {
  const client = scripted(
    granted('A', 1),
    granted('A', 9),
    granted('A', 8),
    granted('A', 8),
    granted('A', 10),
  );
  await client.get('k');
  await Promise.all([client.get('k'), client.get('k')]);
  await assert.rejects(client.get('k'), {
    reason: 'ROLLED_BACK',
    clusterId: 'A',
    seen: 9n,
    index: 8n,
  });
  await assert.rejects(client.get('k'), RolledBackError);
});
