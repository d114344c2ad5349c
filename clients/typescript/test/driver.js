// The driver of the shared scenarios. The protocol is in clients/driver_test.go.

import { once, setMaxListeners } from 'node:events';
import { createInterface } from 'node:readline';
import { Client, Holder } from 'leasenode';

const config = JSON.parse(process.argv[2]);
const holder = new Holder(new Client(), { ttlMs: config.ttl_ms });
const calls = new AbortController();
setMaxListeners(0, calls.signal);
const leases = new Map();
const emit = (event) => console.log(JSON.stringify(event));
let stopping = false;

const operations = {
  async acquire({ key, at_least_ms: atLeastMs }) {
    const lease = await holder.acquire(key, { atLeastMs, signal: calls.signal });
    leases.set(key, lease);
    emit({ event: 'acquired', key, epoch: String(lease.epoch), remaining_ms: Math.floor(lease.remainingMs) });
  },
  async release({ key }) {
    await leases.get(key).release({ signal: calls.signal });
    emit({ event: 'released', key });
  },
  run: ({ key }) => holder.run(key, async (signal, lease) => {
    emit({ event: 'started', key, epoch: String(lease.epoch) });
    if (!signal.aborted) await once(signal, 'abort');
    emit({ event: 'stopped', key });
  }, { reacquire: true, signal: calls.signal }).catch((error) => {
    if (!stopping) throw error;
  }),
  async job({ key, at_least_ms: atLeastMs }) {
    await holder.run(key, () => {}, { atLeastMs, signal: calls.signal });
    emit({ event: 'finished', key });
  },
  cancel: async () => calls.abort(),
  async shutdown() {
    stopping = true;
    await holder.shutdown();
    emit({ event: 'shutdown' });
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line);
  operations[request.op](request).catch((error) => emit({ event: 'error', key: request.key, reason: error.reason ?? error.message }));
}
process.exit();
