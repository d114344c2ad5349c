// The driver of the shared scenarios. The protocol is in clients/driver_test.go.

import { once, setMaxListeners } from 'node:events';
import { connect } from 'node:net';
import { createInterface } from 'node:readline';
import { Client, Holder } from 'leasenode';

const config = JSON.parse(process.argv[2]);
const client = new Client(undefined, { timeoutMs: config.timeout_ms });
const holder = new Holder(client, { ttlMs: config.ttl_ms });
const calls = new AbortController();
setMaxListeners(0, calls.signal);
const leases = new Map();
const emit = (event) => console.log(JSON.stringify(event));

const jobs = {
  release: (lease) => lease.release(),
  shutdown: () => holder.shutdown(),
  throw: () => {
    throw new Error('the work failed');
  },
  wait: (lease) => holder.waitFor(lease.key),
};

const operations = {
  async acquire({ key, at_least_ms: atLeastMs }) {
    const lease = await holder.acquire(key, { atLeastMs, signal: calls.signal });
    leases.set(key, lease);
    emit({
      event: 'acquired',
      key,
      epoch: String(lease.epoch),
      remaining_ms: Math.floor(lease.remainingMs),
    });
  },
  async release({ key }) {
    await leases.get(key).release({ signal: calls.signal });
    emit({ event: 'released', key });
  },
  run: ({ key }) =>
    holder.run(
      key,
      async (signal, lease) => {
        emit({ event: 'started', key, epoch: String(lease.epoch) });
        if (!signal.aborted) await once(signal, 'abort');
        emit({ event: 'stopped', key });
      },
      { reacquire: true, signal: calls.signal },
    ),
  async job({ key, work, at_least_ms: atLeastMs }) {
    await holder.run(key, (_, lease) => jobs[work]?.(lease), { atLeastMs, signal: calls.signal });
    emit({ event: 'finished', key });
  },
  async watch({ prefix }) {
    const messages = client.watch({ prefix, sync: true, signal: calls.signal });
    for await (const { reset, records, synced, events } of messages) {
      if (reset) emit({ event: 'reset' });
      for (const { key, epoch } of records) emit({ event: 'listed', key, epoch: String(epoch) });
      if (synced) emit({ event: 'synced' });
      for (const { event, record } of events) {
        emit({ event: 'changed', key: record.key, epoch: String(record.epoch), reason: event });
      }
    }
  },
  return: async () => process.stdin.destroy(),
  cancel: async () => calls.abort(),
  async shutdown() {
    await holder.shutdown({ timeoutMs: config.timeout_ms });
    emit({ event: 'shutdown' });
  },
};

function serve() {
  process.stdin.on('end', () => process.exit());
  createInterface({ input: process.stdin }).on('line', (line) => {
    const request = JSON.parse(line);
    operations[request.op](request).catch((error) =>
      emit({ event: 'error', key: request.key, reason: error.reason ?? error.message }),
    );
  });
}

async function takeStep({ key, epoch }) {
  const resource = connect(config.candidate.resource_port, '127.0.0.1');
  resource.write(JSON.stringify({ key, epoch: String(epoch), pid: process.pid }));
  await once(resource.resume(), 'close');
}

async function lead(signal, lease) {
  try {
    while (!signal.aborted) {
      lease.check();
      await takeStep(lease);
    }
  } finally {
    emit({ event: 'stopped', key: lease.key });
  }
}

if (config.candidate) {
  process.on('SIGTERM', () => {
    emit({ event: 'stopping' });
    holder.shutdown({ timeoutMs: config.timeout_ms });
  });
  await Promise.all(config.candidate.keys.map((key) => holder.run(key, lead, { reacquire: true })));
} else {
  serve();
}
