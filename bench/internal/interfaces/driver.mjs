// Drives the TypeScript client; see script.go. The arguments are the client's module and the
// cluster's endpoints.
import { createInterface } from 'node:readline';

const [module, endpoints] = process.argv.slice(1);
const { Client } = await import(module);
const client = new Client(endpoints.split(',').map((addr) => `http://${addr}`));
const owner = 'bench';
const ttlMs = 3_600_000;
let leases = [];

/** @type {(method: 'list' | 'history', prefix: string) => Promise<number>} */
async function readPages(method, prefix) {
  let count = 0;
  let pageToken = '';
  do {
    const page = await client[method]({ prefix, pageSize: 1000, pageToken });
    count += page.items.length;
    pageToken = page.nextPageToken;
  } while (pageToken);
  return count;
}

/** @type {Record<string, (prefix: string, keys: number) => Promise<number>>} */
const operations = {
  async acquire(prefix, keys) {
    leases = [];
    for (let i = 0; i < keys; i++) {
      leases.push(await client.acquire({ key: prefix + i, owner, ttlMs }));
    }
    return leases.length;
  },
  async renew() {
    for (const { key, epoch } of leases) await client.renew({ key, owner, epoch, ttlMs });
    return leases.length;
  },
  list: (prefix) => readPages('list', prefix),
  history: (prefix) => readPages('history', prefix),
  async watch(prefix) {
    let count = 0;
    for await (const { records, synced } of client.watch({ prefix, sync: true })) {
      count += records.length;
      if (synced) break;
    }
    return count;
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const [operation, prefix, keys] = line.split(' ');
  console.log(String(await operations[operation](prefix, Number(keys))));
}
