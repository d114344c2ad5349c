import type { LeaseName } from './types.js';

export const maxBatch = 1000;
/** Leaves room for the other fields within a request of 1 MiB. */
const maxNameBytes = 900_000;
const utf8 = new TextEncoder();

/** Splits leases into batches that each fit into a request. */
export function* batches<T extends LeaseName>(leases: Iterable<T>): Generator<T[]> {
  let batch: T[] = [];
  let total = 0;
  for (const lease of leases) {
    const bytes = utf8.encode(JSON.stringify(lease.key + lease.owner)).length;
    if (batch.length === maxBatch || total + bytes > maxNameBytes) {
      yield batch;
      batch = [];
      total = 0;
    }
    batch.push(lease);
    total += bytes;
  }
  if (batch.length > 0) {
    yield batch;
  }
}
