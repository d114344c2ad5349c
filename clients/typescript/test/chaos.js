// A workload for the chaos harness (see docs/reference/write-a-client.md). Run it with:
//
//     make chaos HOLDER=typescript
//
// It repeatedly acquires a key, writes under the lease, and releases it. It reports on stdout, with times in
// nanoseconds:
//
//     held EPOCH FROM UNTIL KEY                  it considers the lease valid in that period
//     fenced EPOCH AT KEY                        it has found that it no longer holds the lease
//     released EPOCH AT KEY                      it has given the key up
//     wrote EPOCH SEQ AT accepted|rejected KEY   the result of the key's write number SEQ
//
// The optional argument makes it claim each lease for that many milliseconds too long, a bug that the checker must
// catch.

import { appendFileSync, readFileSync } from 'node:fs';

import { Client, Holder } from 'leasenode';

const { LEASENODE_KEY: key, LEASENODE_HOLDER: owner } = process.env;
const tooLong = BigInt(process.argv[2] ?? 0) * 1_000_000n;
const holder = new Holder(new Client(), { owner, ttlMs: 2000 });
const stop = new AbortController();
process.on('SIGTERM', () => stop.abort());
process.stdin.on('end', () => process.exit()).resume(); // the harness is gone

const now = () => process.hrtime.bigint();
const print = (...words) => process.stdout.write(`${words.join(' ')}\n`);

/**
 * Simulates a write to a database that checks epochs. All holders append their attempts to one file, and an attempt
 * counts as rejected if an earlier line has a higher epoch.
 */
function write(epoch) {
  const path = `${process.env.LEASENODE_RESOURCE}/${encodeURIComponent(key)}`;
  const attempt = `${epoch} ${owner}`;
  appendFileSync(path, `${attempt}\n`);
  const attempts = readFileSync(path, 'utf8').split('\n');
  const earlier = attempts.slice(0, attempts.lastIndexOf(attempt));
  const stale = earlier.some((line) => Number.parseInt(line, 10) > epoch);
  print('wrote', epoch, earlier.length + 1, now(), stale ? 'rejected' : 'accepted', key);
}

/** Works for two seconds, or until the lease is no longer held. */
async function work(lease) {
  for (const end = performance.now() + 2000; performance.now() < end && !stop.signal.aborted; ) {
    const before = now();
    const left = BigInt(lease.remainingMs) * 1_000_000n;
    if (left === 0n) {
      print('fenced', lease.epoch, before + tooLong, key);
      return;
    }
    print('held', lease.epoch, now(), before + left + tooLong, key);
    write(lease.epoch);
    await new Promise((resolve) => {
      setTimeout(resolve, 50);
    });
  }
  print('released', lease.epoch, now() + tooLong, key);
}

while (!stop.signal.aborted) {
  try {
    const lease = await holder.waitFor(key, { signal: stop.signal });
    await work(lease);
    await lease.release({ timeoutMs: 1000 });
  } catch (error) {
    console.error(error.message); // an unreleased lease expires
  }
}
process.exit();
