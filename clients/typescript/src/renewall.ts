import { LostError, type LeaseError } from './errors.js';
import type { Grant, GrantHost, GrantSession } from './grant.js';
import type { CallOptions } from './types.js';

/**
 * Tells the application that the renewals of `grants` have failed, or are slow. It is not called
 * for leases that are lost, or that a later renewal has extended.
 */
export type Report = (error: LeaseError, grants: Grant[]) => void;

/** One lease's part of a batch. */
interface Renewal {
  grant: Grant;
  /** A lease's renewals can overlap and end in any order, so they are numbered. */
  number: number;
  error?: LeaseError | undefined;
}

/**
 * Renews leases in one request, and returns the error of each, if any. With `session`, it also asks
 * the cluster to attach them, so that the session's renewals extend them from then on.
 */
export async function renewAll(
  host: GrantHost,
  grants: Grant[],
  { session, report, ...options }: CallOptions & { session?: GrantSession; report?: Report },
): Promise<(LeaseError | undefined)[]> {
  const now = host.client.clock();
  const batch: Renewal[] = [];
  for (const grant of grants) {
    const number = grant.renewals.start(now, grants.length);
    batch.push({ grant, number });
  }

  // A batch has one outcome for each lease. If the whole request fails, or is slow (onDelay), every
  // lease gets that same error.
  const requests = grants.map((grant) => grant.prepareRenewal(session));
  const outcomes = await host.client
    .renewBatch(requests, {
      timeoutMs: Math.ceil(host.timing.window),
      ...options,
      onDelay: (error) => {
        const delayed = batch.map((renewal) => ({ ...renewal, error }));
        reportErrors(delayed, report);
      },
    })
    .catch((error: LeaseError) => grants.map(() => error));

  for (const [i, renewal] of batch.entries()) {
    renewal.error = renewal.grant.onRenewResult(renewal.number, session, outcomes[i]!);
  }
  grants.forEach((grant) => host.update(grant));
  reportErrors(batch, report);
  return batch.map(({ error }) => error);
}

/** Records each lease's error, and reports each distinct error once, with all its leases. */
function reportErrors(batch: Renewal[], report: Report | undefined): void {
  const grantsByError = new Map<LeaseError, Grant[]>();
  for (const { grant, number, error } of batch) {
    if (!error || error instanceof LostError) {
      continue;
    }
    const isCurrent = grant.renewals.recordFailure(number, error);
    if (isCurrent) {
      grant.afterRenewal(); // lets the work under the lease see the error
      const affected = grantsByError.get(error) ?? [];
      affected.push(grant);
      grantsByError.set(error, affected);
    }
  }
  grantsByError.forEach((affected, error) => report?.(error, affected));
}
