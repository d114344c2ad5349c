// Usage: node worker.js ENDPOINTS KEY OWNER TTL_MS. The first line of input makes the worker acquire
// the key and print the result. For each later line, it prints whether it holds the key.

import { createInterface } from 'node:readline';
import { Client, Holder } from 'leasenode';

const [endpoints, key, owner, ttlMs] = process.argv.slice(2);
const holder = new Holder(new Client(endpoints.split(','), { timeoutMs: 60_000 }), {
  owner,
  ttlMs: Number(ttlMs),
});
const print = (line) => process.stdout.write(`${line}\n`);
const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();

print('ready');
await lines.next();
// On an overloaded machine, a grant can arrive too late to be used.
const acquire = () =>
  holder
    .acquire(key)
    .catch((error) => (error.reason === 'LEASE_LOST' ? acquire() : Promise.reject(error)));
let lease;
try {
  lease = await acquire();
} catch (error) {
  print(`${error.reason} ${error.record?.owner} ${error.record?.epoch}`);
}
if (lease) {
  print(`granted ${owner} ${lease.epoch}`);
}
for (let line = await lines.next(); !line.done && lease; line = await lines.next()) {
  try {
    lease.check();
    print('held');
  } catch (error) {
    print(`${error.fenceReason} ${error.fenceCause}`);
  }
}
holder.close();
