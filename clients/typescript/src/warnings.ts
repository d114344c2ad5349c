import type { FencedError, LeaseError } from './errors.js';
import { builtin, nodeProcess } from './node.js';
import { realTime } from './realtime.js';

/**
 * An outage is reported after this time, then whenever its length has doubled, and at least every
 * `maxRepeatMs`.
 */
const firstWarningMs = 5000;
const maxRepeatMs = 600_000;
/** Failures that are further apart belong to different outages. */
const outageMemoryMs = 60_000;
/** An outage affects all leases at once. One warning of each kind in this time is enough. */
const leaseRepeatMs = 10_000;
const maxQueuedChars = 65_536;

/**
 * Warnings reports failures that would otherwise be retried silently. It has no timer: an ongoing
 * outage is reported again only when another attempt fails.
 */
export class Warnings {
  readonly #warn: (message: string) => void;
  readonly #warnedAt = new Map<string, number>();
  #outage: { began: number; latest: number; nextMs: number } | undefined;

  constructor(warn = defaultOutput()) {
    // Run the user's callback in a microtask, so that an exception from it cannot fail the request
    // that caused the warning.
    this.#warn = (message) => realTime.queueMicrotask(() => warn(message));
  }

  /** Records that a node has handled a request, which ends any outage. */
  served(): void {
    this.#outage = undefined;
  }

  /** Records a failed attempt, and warns if the outage has lasted long enough. */
  failed(node: string, error: LeaseError): void {
    const now = realTime.now();
    if (!this.#outage || now - this.#outage.latest > outageMemoryMs) {
      this.#outage = { began: now, latest: now, nextMs: firstWarningMs };
    }
    this.#outage.latest = now;
    const lasted = now - this.#outage.began;
    if (lasted >= this.#outage.nextMs) {
      this.#outage.nextMs = lasted + Math.min(lasted, maxRepeatMs);
      this.#warn(
        `the cluster has seemed unavailable for ${Math.round(lasted / 1000)} s; check its nodes, the network, and whether this process is short of CPU. Latest error, from ${node}: ${error.message}`,
      );
    }
  }

  /**
   * Warns that `node` belongs to another cluster, or that its cluster has lost acknowledged state
   * (a rollback). Both need an operator, even if other endpoints work.
   */
  rejected(node: string, error: LeaseError): void {
    this.#limited(error.reason, maxRepeatMs, `cannot use the cluster at ${node}: ${error.message}`);
  }

  fenced(fence: FencedError): void {
    this.#limited(
      fence.fenceReason,
      leaseRepeatMs,
      fence.message +
        (fence.cause instanceof Error ? `. Latest error: ${fence.cause.message}` : ''),
    );
  }

  renewalRejected(key: string, error: LeaseError): void {
    this.#limited(
      'renewal',
      leaseRepeatMs,
      `cannot renew ${JSON.stringify(key)}; retrying: ${error.message}`,
    );
  }

  noSession(error: LeaseError): void {
    this.#limited(
      'session',
      maxRepeatMs,
      `cannot open a session; renewing each lease separately: ${error.message}`,
    );
  }

  notReleased(key: string, error: LeaseError): void {
    this.#limited(
      'release',
      leaseRepeatMs,
      `${JSON.stringify(key)} may stay taken until it expires: ${error.message}`,
    );
  }

  selfWait(key: string): void {
    this.#limited(
      'wait',
      maxRepeatMs,
      `still waiting for ${JSON.stringify(key)}, which the same owner holds, in this process or another; locks are not reentrant`,
    );
  }

  manyLongReads(count: number): void {
    this.#limited(
      'connections',
      maxRepeatMs,
      `awaited keys and watches use ${count} connections; renewals can fail if they reach ulimit -n or a node's --client-connections`,
    );
  }

  stillWorking(key: string): void {
    this.#warn(
      `shut down while the work of ${JSON.stringify(key)} was still running; work must obey its signal, and not await the shutdown`,
    );
  }

  notReloaded(error: LeaseError): void {
    this.#limited('reload', leaseRepeatMs, `using the previous credentials: ${error.message}`);
  }

  /** Warns at most once in `repeatMs` for each kind of problem. */
  #limited(kind: string, repeatMs: number, message: string): void {
    const now = realTime.now();
    if (now - (this.#warnedAt.get(kind) ?? -Infinity) >= repeatMs) {
      this.#warnedAt.set(kind, now);
      this.#warn(message);
    }
  }
}

/**
 * Returns a function that prints a warning. In Node.js, `console.warn` can block the event loop,
 * for example at a paused terminal, and leases would then be fenced late. So the function writes
 * from the thread pool, and drops warnings when its queue is full.
 */
function defaultOutput(): (message: string) => void {
  let written = Promise.resolve();
  let queuedChars = 0;
  return (message) => {
    const fs = builtin('node:fs');
    const fd = nodeProcess().stderr?.fd;
    if (!fs || fd === undefined) {
      console.warn(`leasenode: ${message}`);
    } else if (queuedChars < maxQueuedChars) {
      queuedChars += message.length;
      written = written.then(async () => {
        await new Promise<void>((done) => {
          fs.write(fd, `leasenode: ${message}\n`, done);
        });
        queuedChars -= message.length;
      });
    }
  };
}
