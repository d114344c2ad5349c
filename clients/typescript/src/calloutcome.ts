import { WrongClusterError, type LeaseError } from './errors.js';
import type { Limit } from './limit.js';
import { finalError, isInconclusive, keepUnknown } from './outcome.js';
import type { Request, Transport } from './transport.js';
import { noResponseError } from './unanswered.js';

/**
 * CallOutcome decides what a call returns or throws. A call can send its request several times,
 * even concurrently, and each of these attempts can end differently. In order of precedence:
 *
 * 1. A success.
 * 2. A rejection: a node's definite error. It is "conclusive" if the node has judged the request
 *    ("the key is held"), and "inconclusive" if it has only turned the request away ("overloaded").
 * 3. A failure to get either, such as a timeout.
 *
 * An inconclusive rejection must not hide that an earlier attempt may have been applied:
 *
 *     attempt 1  The response is lost. The call stores that error in `request.unknownError`.
 *     attempt 2  The node is overloaded, and rejects the request.
 *     result     An OutcomeUnknownError, which `keepUnknown` builds from the two errors.
 */
export class CallOutcome<T> {
  readonly #transport: Transport;
  readonly #request: Request<T>;
  #success: { value: T } | undefined;
  #rejection: LeaseError | undefined;
  #latestError: LeaseError | undefined;
  /**
   * The nodes that belong to another cluster than the client does. Each error has the cluster ID
   * that the client `expected`. That ID changes if the client moves to a restored cluster, and
   * errors with the old ID then no longer count.
   */
  readonly #wrongCluster = new Map<string, WrongClusterError>();

  constructor(transport: Transport, request: Request<T>) {
    this.#transport = transport;
    this.#request = request;
  }

  /** Records a successful attempt. The caller gets the value of the first success. */
  succeeded(node: string, value: T): void {
    if (this.#success && this.#request.mutates) {
      // This is a second success, so its value is discarded. In a batch, it may have applied items
      // for which the first success reports an error. So record that the outcome is uncertain.
      this.#request.unknownError ??= noResponseError(
        this.#request,
        node,
        'the response was discarded',
      );
    }
    this.#success ??= { value };
  }

  /** Records a node's definite error. An inconclusive one never replaces an earlier rejection. */
  rejected(error: LeaseError): void {
    if (!this.#rejection || !isInconclusive(error)) {
      this.#rejection = error;
    }
  }

  /** Records an attempt that got neither a result nor a definite error. */
  failed(node: string, error: LeaseError): void {
    this.#latestError = error;
    if (error instanceof WrongClusterError) {
      this.#wrongCluster.set(node, error);
    } else {
      this.#wrongCluster.delete(node);
    }
  }

  /** Records a failure that no retry can fix. It counts as a rejection, if there is none yet. */
  giveUp(error: LeaseError): void {
    this.#rejection ??= error;
  }

  get isRejected(): boolean {
    return this.#rejection !== undefined;
  }

  get isConclusivelyRejected(): boolean {
    return this.#rejection !== undefined && !isInconclusive(this.#rejection);
  }

  /** Whether every configured node belongs to another cluster, so that retries are pointless. */
  get allInWrongCluster(): boolean {
    const { endpoints, identity } = this.#transport;
    return endpoints.configured.every(
      (node) => this.#wrongCluster.get(node)?.expected === identity.id,
    );
  }

  /** The most informative error of the failed attempts. */
  get bestError(): LeaseError | undefined {
    // A node in another cluster needs an operator's attention, so that error comes first.
    const mismatch = [...this.#wrongCluster.values()].find(
      ({ expected }) => expected === this.#transport.identity.id,
    );
    if (mismatch) {
      return keepUnknown(this.#request, mismatch);
    }
    return this.#request.unknownError ?? this.#latestError;
  }

  /** Concludes the call, once all its attempts have ended. */
  valueOrThrow(limit: Limit): T {
    if (this.#success) {
      return this.#success.value;
    }
    if (this.#rejection) {
      throw keepUnknown(this.#request, this.#rejection);
    }
    if (!this.#latestError && this.#request.cause) {
      throw keepUnknown(this.#request, this.#request.cause); // no attempt was sent
    }
    throw finalError(this.#request, limit, this.bestError!);
  }
}
