// Runs the application's work under a lease, for Holder.run. A Grant is the local state of the
// lease. It is "fenced" when it is no longer held, which aborts its signal with a FencedError. If
// it has only missed its deadline, a later renewal can "resume" it.

import { Alarm } from './alarm.js';
import { FencedError, InvalidError, UnavailableError } from './errors.js';
import type { Grant } from './grant.js';
import type { Lease } from './lease.js';
import { Limit, settled } from './limit.js';

/** What {@link Holder.run} runs while it holds a lease. */
export type Work<T> = (signal: AbortSignal, lease: Lease) => T | Promise<T>;

interface WorkOptions {
  /** Aborts the work's signal, as a fence does. */
  stop: AbortSignal;
  /** Whether work that was fenced runs again if the lease resumes. */
  resume: boolean;
  /** Called if the work continues for too long after a fence. */
  onHardDeadline: ((lease: Lease) => void) | undefined;
}

/** Returns the error for a key that was granted after its caller had canceled. */
export function canceled(key: string, signal: AbortSignal): UnavailableError {
  return new UnavailableError(
    `acquire ${JSON.stringify(key)}: canceled before the grant was used`,
    signal.reason,
  );
}

/** Runs `work`, and then releases the lease. */
export async function hold<T>(
  lease: Grant,
  work: Work<T>,
  options: WorkOptions,
): Promise<{ value: T } | FencedError> {
  const { stop, resume } = options;
  try {
    if (stop.aborted) {
      lease.keepFor(0); // no work has run, so ignore the minimum hold time, `atLeastMs`
      throw canceled(lease.key, stop);
    }
    for (;;) {
      const outcome = await workOnce(lease, work, options);
      const fenced = outcome instanceof FencedError;
      if (!fenced || !resume) {
        return outcome;
      }
      const resumed = await waitUntilResumed(lease, stop);
      if (!resumed) {
        return outcome;
      }
    }
  } finally {
    await lease.dispose();
  }
}

/**
 * Runs `work` once. If the lease was fenced meanwhile, the FencedError is returned instead of
 * thrown, to distinguish it from one that `work` throws for another lease.
 */
async function workOnce<T>(
  lease: Grant,
  work: Work<T>,
  { stop, onHardDeadline }: WorkOptions,
): Promise<{ value: T } | FencedError> {
  const fenceSignal = lease.signal;
  const fencedOrStopped = new Limit(Infinity, fenceSignal, stop); // combines the two signals
  const cancelHardDeadline = onHardDeadline ? watchHardDeadline(lease, onHardDeadline) : undefined;
  // `async` turns an exception into a rejection.
  const start = async () => work(fencedOrStopped.signal, lease);
  const [outcome] = await Promise.allSettled([start()]);
  cancelHardDeadline?.();
  fencedOrStopped.end();

  lease.refreshFence(); // aborts the signal if the deadline has passed and its timer is late
  const fence = fenceSignal.reason as FencedError | undefined;
  // A fence counts even if the work has succeeded, unless the work has released the lease itself.
  if (fence && fence.fenceCause !== 'released') {
    return withWorkError(lease, fence, outcome.status === 'rejected' ? outcome.reason : undefined);
  }
  if (outcome.status === 'rejected') {
    throw outcome.reason;
  }
  rejectHandle(outcome.value);
  return outcome;
}

/** Returns a copy of `fence`. If the work has thrown an error of its own, that is the cause. */
function withWorkError(lease: Grant, fence: FencedError, thrown: unknown): FencedError {
  const ownError = thrown === fence ? undefined : thrown;
  const cause = ownError ?? fence.cause;
  return new FencedError(lease.key, lease.epoch, fence.fenceReason, fence.fenceCause, cause);
}

/** Throws if `result` stands for work that would continue after the release. */
function rejectHandle(result: unknown): void {
  const isGenerator = Object.prototype.toString.call(result).endsWith('Generator]');
  if (isGenerator || isActiveHandle(result)) {
    const kind = isGenerator ? 'generator' : result?.constructor?.name;
    throw new InvalidError(
      'work',
      `returned a ${kind}, which would run after the release`,
      'complete when it returns: wait for the end, and stop when the signal is aborted',
    );
  }
}

/** Node.js gives `unref` to whatever keeps running: timers, servers, child processes and workers. */
function isActiveHandle(result: unknown): boolean {
  const handle = Object(result) as Record<string, unknown>;
  if (!('unref' in handle) || typeof handle.unref !== 'function') {
    return false;
  }
  const exited = (handle.exitCode ?? handle.signalCode ?? null) !== null || handle.threadId === -1;
  return !exited;
}

/** Resolves to true once the lease is held, and to false if it cannot be or `stop` is aborted. */
async function waitUntilResumed(lease: Grant, stop: AbortSignal): Promise<boolean> {
  while (lease.mayResume && !stop.aborted) {
    const changed = new Promise<void>((resolve) => lease.setObserver(resolve));
    await settled(changed, stop);
  }
  return lease.held && !stop.aborted;
}

/** Calls `onHardDeadline` once it is due, unless the returned function was called before. */
function watchHardDeadline(lease: Grant, onHardDeadline: (lease: Lease) => void): () => void {
  const alarm = new Alarm({
    leftMs: () => lease.hardDeadlineInMs,
    onDue: () => {
      lease.setObserver(undefined);
      onHardDeadline(lease);
    },
  });
  lease.setObserver(() => alarm.schedule());
  alarm.schedule();
  return () => {
    alarm.cancel();
    lease.setObserver(undefined);
  };
}
