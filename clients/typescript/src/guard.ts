import {
  OutcomeUnknownError,
  UnavailableError,
  WrongClusterError,
  type LeaseError,
  type RolledBackError,
} from './errors.js';
import type { Expectation, Identity } from './identity.js';
import { realTime } from './realtime.js';
import type { Warnings } from './warnings.js';

export interface GuardOptions {
  /** Remembers the cluster's ID and its highest log index, and compares responses with them. */
  identity: Identity;
  warnings: Warnings;
  onClusterError: (error: WrongClusterError | RolledBackError, node: string) => void;
}

/** An attempt, and what the client knew about its cluster when it sent it. */
interface Sent {
  node: string;
  request: { operation: string; mutates: boolean };
  expected: Expectation;
}

/**
 * ClusterGuard rejects and reports responses from another cluster, or from one that was rolled back
 * to older data. Either could grant an epoch twice. The client may move on only to a "successor": a
 * cluster that was restored from a backup of its own.
 */
export class ClusterGuard {
  readonly #identity: Identity;
  readonly #warnings: Warnings;
  readonly #onClusterError: GuardOptions['onClusterError'];

  constructor(options: GuardOptions) {
    this.#identity = options.identity;
    this.#warnings = options.warnings;
    this.#onClusterError = options.onClusterError;
  }

  /** Set from when a rollback is detected until the client has moved to a successor. */
  get rollback(): RolledBackError | undefined {
    return this.#identity.rolledBack.reason as RolledBackError | undefined;
  }

  /** Throws if a response must be discarded. */
  verify(response: Response, { node, request, expected }: Sent): void {
    const error = this.#identity.observe(response.headers, expected);
    if (!error) {
      return;
    }
    this.report(error, node);
    // The other cluster may have applied the request.
    if (error instanceof WrongClusterError && request.mutates) {
      const message = `${request.operation} at ${node}: discarded the response: ${error.message}`;
      throw new OutcomeUnknownError(message, error);
    }
    throw error;
  }

  /**
   * Handles a node that has rejected the client's cluster ID, and returns the error to throw. If
   * the node belongs to a successor, the client switches to that, and the error is retryable.
   */
  handleWrongCluster(rejection: WrongClusterError, operation: string, node: string): LeaseError {
    const followed = this.#identity.follow(rejection);
    if (!followed) {
      this.report(rejection, node);
      return rejection;
    }
    const { expected, actual } = rejection;
    return new UnavailableError(
      `${operation}: a restore has replaced cluster ${expected} with ${actual}`,
    );
  }

  report(error: WrongClusterError | RolledBackError, node: string): void {
    this.#warnings.rejected(node, error);
    // In a microtask, an exception from the callback cannot change the attempt's outcome.
    realTime.queueMicrotask(() => this.#onClusterError(error, node));
  }
}
