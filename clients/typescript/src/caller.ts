import { Call } from './call.js';
import { checkTimeout } from './check.js';
import { UnavailableError } from './errors.js';
import { Limit } from './limit.js';
import { keepUnknown } from './outcome.js';
import { maxOpenCalls, Semaphore } from './semaphore.js';
import type { Request, Transport } from './transport.js';
import { recovery, type CallOptions } from './types.js';

/** Caller applies a client's default timeout, and its limit on open calls. */
export class Caller {
  /** Limits the open calls for each of these paths. Renewals never wait for other calls. */
  readonly #openCalls = new Map([
    ['/v1/acquire', new Semaphore(maxOpenCalls)],
    ['/v1/release', new Semaphore(maxOpenCalls)],
    ['/v1/release-batch', new Semaphore(maxOpenCalls)],
  ]);
  readonly #openReads = new Semaphore(maxOpenCalls);

  constructor(
    readonly transport: Transport,
    readonly timeoutMs: number,
  ) {}

  /** Sends a request, and retries it across nodes. */
  call<T>(request: Request<T>, options: CallOptions): Promise<T> {
    return this.withinLimits(request, options, (limit) =>
      new Call(this.transport, request, limit).run(),
    );
  }

  /** Runs `send` once there is capacity for the request. That wait counts against the timeout. */
  async withinLimits<T>(
    request: Request<T>,
    options: CallOptions,
    send: (limit: Limit) => Promise<T>,
  ): Promise<T> {
    const timeoutMs = checkTimeout('timeoutMs', options.timeoutMs ?? this.timeoutMs);
    const limit = new Limit(timeoutMs, options.signal);
    request.cause = options[recovery]
      ? new UnavailableError(`${request.operation}: request not sent: too many are being retried`)
      : undefined;
    const semaphore = request.mutates ? this.#openCalls.get(request.path) : this.#openReads;
    try {
      if (semaphore) {
        // In an overload, each call is admitted at its last moment, so leave it time to succeed.
        const queueing = new Limit(timeoutMs * 0.75, limit.signal);
        const admitted = await semaphore.enter(queueing.signal);
        queueing.end();
        if (!admitted) {
          const problem = `request not sent: ${maxOpenCalls} others are still pending`;
          const error = new UnavailableError(
            `${request.operation}: ${problem}`,
            queueing.signal.reason,
          );
          throw keepUnknown(request, error);
        }
      }
      const response = send(limit);
      return await response.finally(() => semaphore?.leave());
    } finally {
      limit.end();
    }
  }
}
