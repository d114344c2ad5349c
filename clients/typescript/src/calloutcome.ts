import { WrongClusterError, type LeaseError } from './errors.js';
import type { Limit } from './limit.js';
import { finalError, isInconclusive, keepUnknown } from './outcome.js';
import type { Request, Transport } from './transport.js';
import { noResponseError } from './unanswered.js';

/**
 * CallOutcome combines the outcomes of a call's attempts, each of which is one HTTP request. The
 * caller gets the first of these that any attempt has had:
 *
 * 1. A success.
 * 2. A rejection, which is a node's definite error.
 * 3. A failure to get either, such as a timeout.
 *
 * Suppose that the response to one attempt is lost, which sets `request.unknownError`, and that the
 * next is rejected for overload. That rejection is "inconclusive": the first attempt may still have
 * been applied. `keepUnknown` then turns the rejection into an OutcomeUnknownError.
 */
export class CallOutcome<T> {
  readonly #transport: Transport;
  readonly #request: Request<T>;
  #success: { value: T } | undefined;
  #rejection: LeaseError | undefined;
  #latestError: LeaseError | undefined;
  /** The endpoints that belong to another cluster. */
  readonly #wrongCluster = new Map<string, WrongClusterError>();

  constructor(transport: Transport, request: Request<T>) {
    this.#transport = transport;
    this.#request = request;
  }

  succeeded(node: string, value: T): void {
    if (this.#success && this.#request.mutates) {
      // This second success is discarded, but may have applied items of a batch that the first did
      // not.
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

  /** Whether a node has judged the request itself, and was not merely overloaded, for example. */
  get isConclusivelyRejected(): boolean {
    return this.#rejection !== undefined && !isInconclusive(this.#rejection);
  }

  get allInWrongCluster(): boolean {
    const { endpoints, identity } = this.#transport;
    return endpoints.configured.every(
      (node) => this.#wrongCluster.get(node)?.expected === identity.id,
    );
  }

  /** The most informative error of the failed attempts. */
  get bestError(): LeaseError | undefined {
    // A wrong cluster needs an operator, so it comes first. If the client has since moved to a
    // restored cluster, an error that `expected` the old ID is out of date.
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
    throw finalError(this.#request, limit, this.bestError!);
  }
}
