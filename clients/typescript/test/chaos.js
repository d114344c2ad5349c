// A workload for the chaos harness (see docs/guides/chaos-testing.md). It holds a key and reports its
// local view on stdout:
//
//     make chaos HOLDER=typescript
//
// The optional argument overruns each lease by that many milliseconds, a bug that the checker must catch.

import { Client, Holder } from 'leasenode';

const { LEASENODE_WEB_ENDPOINTS: endpoints, LEASENODE_KEY: key, LEASENODE_HOLDER: owner } = process.env;
const tooLong = BigInt(process.argv[2] ?? 0) * 1_000_000n;
const holder = new Holder(new Client(endpoints.split(','), { fixedEndpoints: true }), { owner, ttlMs: 2000 });
const stop = new AbortController();
process.on('SIGTERM', () => stop.abort());
process.stdin.on('end', () => process.exit()).resume(); // the harness is gone

const now = () => process.hrtime.bigint();
const print = (...words) => process.stdout.write(`${words.join(' ')}\n`);

/** Works for two seconds, or until the lease is not held any more. */
async function work(lease) {
  for (const end = performance.now() + 2000; performance.now() < end && !stop.signal.aborted;) {
    const before = now();
    const left = BigInt(lease.remainingMs) * 1_000_000n;
    if (left === 0n) {
      print('fenced', lease.epoch, before + tooLong, key);
      return;
    }
    print('held', lease.epoch, now(), before + left + tooLong, key);
    await new Promise((resolve) => { setTimeout(resolve, 20); });
  }
  print('released', lease.epoch, now() + tooLong, key);
}

print('leasenode-workload 1');
while (!stop.signal.aborted) {
  try {
    const lease = await holder.waitFor(key, { signal: stop.signal });
    await work(lease);
    await lease.release({ timeoutMs: 1000 });
  } catch (error) {
    console.error(error.message); // a lease that was not released runs out
  }
}
process.exit();
