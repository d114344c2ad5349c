// Type-level tests. This file is compiled, but not run.

import { Client, HeldError, Holder, LeaseError, type Lease, type RunOptions } from 'leasenode';

const client = new Client(['https://127.0.0.1:7201'], { token: async () => 'secret' });

export async function correct(signal: AbortSignal): Promise<bigint> {
  const { epoch, remainingMs } = await client.acquire({
    key: 'k',
    owner: 'o',
    ttlMs: 1000,
    signal,
  });
  await client.renew({ key: 'k', owner: 'o', epoch, ttlMs: remainingMs });
  for await (const { events } of client.watch({ prefix: 'k', sync: true })) {
    events.map(({ record }) => record.epoch + 1n);
  }
  const holder = new Holder(client, { owner: 'o', ttlMs: 10_000 });
  const result: bigint = await holder.run('k', (held: AbortSignal, lease: Lease) =>
    held.aborted ? 0n : lease.epoch,
  );
  return result;
}

export async function election(holder: Holder, options: RunOptions): Promise<unknown[]> {
  const once: number = await holder.run('k', () => 1, { reacquire: false, waitMs: 0 });
  const led: number | undefined = await holder.run('k', () => 1, { reacquire: true });
  // @ts-expect-error: a standby has no result
  const standby: number = await holder.run('k', () => 1, { reacquire: true });
  // @ts-expect-error: these options may have reacquire
  const either: number = await holder.run('k', () => 1, options);
  return [once, led, standby, either];
}

export function wrong(): void {
  // @ts-expect-error: an epoch is not a number
  void client.renew({ key: 'k', owner: 'o', epoch: 1, ttlMs: 1000 });
  // @ts-expect-error: an epoch is not a string
  void client.release({ key: 'k', owner: 'o', epoch: '1' });
  // @ts-expect-error: a misspelled option
  void client.acquire({ key: 'k', owner: 'o', ttlMs: 1000, request_id: 'a' });
  // @ts-expect-error: a scheduled job needs a minimum duration
  new Holder(client).scheduled('k', () => {}, {});
}

export function reasons(error: unknown): string {
  if (error instanceof HeldError) {
    const reason: 'LEASE_HELD' = error.reason;
    return reason + error.record.owner;
  }
  return error instanceof LeaseError && error.reason === 'OUTCOME_UNKNOWN' ? 'repeat it' : '';
}

export async function scoped(): Promise<string | undefined> {
  await using holder = new Holder(new Client({ tls: { caFile: 'ca.pem' } }), { renewal: 'manual' });
  await using lease = await holder.waitFor('k');
  return await holder.scheduled('job', (_signal, _lease, name: string) => name, {
    atLeastMs: 1000,
  })(lease.key);
}
