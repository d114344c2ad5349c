// The driver of the shared scenarios. The protocol is in clients/driver_test.go.

import { once } from 'node:events';
import { createInterface } from 'node:readline';
import { Client, Holder } from 'leasenode';

const config = JSON.parse(process.argv[2]);
const holder = new Holder(new Client(config.endpoints, { clusterId: config.cluster_id || undefined }), { owner: config.owner, ttlMs: config.ttl_ms });
const leases = new Map();
const emit = (event) => console.log(JSON.stringify(event));
let stopping = false;

const operations = {
  async acquire({ key, at_least_ms: atLeastMs }) {
    leases.set(key, await holder.acquire(key, { atLeastMs }));
    emit({ event: 'acquired', key, epoch: String(leases.get(key).epoch) });
  },
  async release({ key }) {
    await leases.get(key).release();
    emit({ event: 'released', key });
  },
  run: ({ key }) => holder.run(key, async (signal, lease) => {
    emit({ event: 'started', key, epoch: String(lease.epoch) });
    if (!signal.aborted) await once(signal, 'abort');
    emit({ event: 'stopped', key });
  }, { reacquire: true }).catch((error) => {
    if (!stopping) throw error;
  }),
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
