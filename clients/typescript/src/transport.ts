// An "attempt" is one HTTP request to one node. call.ts, wait.ts and watch.ts decide when and where
// to send attempts. A node "serves" a request if it returns a result or a definite error, such as
// that the key is held.
//
// The client is "pinned" to one cluster ID, and `identity` checks every response against it. If the
// cluster turns out to be rolled back to older data, it could grant an epoch twice.
// `identity.rolledBack` is then aborted, and only status requests are sent until a "successor", a
// cluster restored from a backup, has replaced it.

import type { Clock } from './clock.js';
import type { Connections } from './connections.js';
import { Fields, failure, members } from './convert.js';
import { Discovery } from './discovery.js';
import { Endpoints } from './endpoints.js';
import {
  LeaseError,
  OutcomeUnknownError,
  UnavailableError,
  WrongClusterError,
  type RolledBackError,
} from './errors.js';
import { clusterIdHeader, type Identity } from './identity.js';
import { unlessAborted } from './limit.js';
import { Pacer } from './pacer.js';
import { HedgePolicy, pollHedgeMs } from './retry.js';
import { UnexpectedResponseError, describe, noResponseError } from './unanswered.js';
import type { Warnings } from './warnings.js';

/** An HTTP API request and the decoder of its response. */
export interface Request<T> {
  /** For messages: `acquire "orders/7"`. */
  operation: string;
  /** With a body it is a POST. */
  path: string;
  body?: Record<string, unknown>;
  /** Whether a missing response makes the outcome unknown. */
  mutates: boolean;
  /** The leader may delay the request on purpose, so its latency says nothing about the node. */
  lingers?: boolean;
  /** Bypasses the pooled connections, which may be dead. */
  fresh?: boolean;
  /** Called at least every 2 s until a node has served the call. */
  onDelay?: (error: LeaseError) => void;
  /** Set by the sender to the error of the latest attempt with an unknown outcome. */
  unknownError?: LeaseError | undefined;
  /** Decodes a response. May be called more than once. */
  read: (response: Fields, sentAt: number) => T;
}

interface TransportOptions {
  identity: Identity;
  onClusterError: (error: WrongClusterError | RolledBackError, node: string) => void;
  warnings: Warnings;
  fixedEndpoints: boolean;
  clock: Clock;
  connections: Connections;
  token: () => string | Promise<string>;
}

/** A successful response whose body has not been read yet. */
interface Accepted {
  response: Response;
  sentAt: number;
  /**
   * Throws if the response must be discarded. Call it after each read: the cluster may have been
   * replaced meanwhile.
   */
  verify: () => void;
}

const statusRequest = { operation: 'status', path: '/v1/status', mutates: false };

/** Transport sends single attempts, and holds the state that calls, waits and watches share. */
export class Transport {
  readonly clock: Clock;
  readonly identity: Identity;
  readonly connections: Connections;
  readonly endpoints: Endpoints;
  readonly warnings: Warnings;
  readonly hedges = new HedgePolicy();
  readonly pacer = new Pacer();
  readonly #onClusterError: TransportOptions['onClusterError'];
  readonly #getToken: () => string | Promise<string>;
  readonly #discovery: Discovery | undefined;
  /** The nodes with an open probe. */
  readonly #probing = new Set<string>();

  constructor(endpoints: readonly string[], options: TransportOptions) {
    this.identity = options.identity;
    this.#onClusterError = options.onClusterError;
    this.clock = options.clock;
    this.connections = options.connections;
    this.#getToken = options.token;
    this.endpoints = new Endpoints(endpoints);
    this.warnings = options.warnings;
    if (!options.fixedEndpoints) {
      const request = { ...statusRequest, read: members };
      this.#discovery = new Discovery(this.endpoints, (node, signal) =>
        this.send(node, request, signal),
      );
    }
  }

  /** Records that `node` has served an attempt. */
  served(node: string): void {
    this.endpoints.served(node);
    this.warnings.served();
    this.#discovery?.served(node);
  }

  /** Records that `node` has not served an attempt, so that the next goes elsewhere. */
  failed(node: string, error: LeaseError): void {
    this.endpoints.failed(node);
    this.warnings.failed(node, error);
    this.#discovery?.failed();
  }

  /** Makes one attempt at a node. It settles as soon as `signal` is aborted. */
  async send<T>(node: string, request: Request<T>, signal: AbortSignal): Promise<T> {
    try {
      if (this.identity.rolledBack.aborted) {
        await this.#requireSuccessor(node, signal);
      }
      const { response, sentAt, verify } = await this.#exchange(
        node,
        request,
        request.body ? { 'content-type': 'application/json' } : {},
        signal,
      );
      const body = await unlessAborted(bodyOf(response), signal);
      verify();
      return request.read(body, sentAt);
    } catch (error) {
      // A caller can abort with any reason, even a LeaseError. That is not the node's verdict on
      // this request, so report "no response". Only an abort for a rollback keeps its error.
      const canceled = error === signal.reason && error !== this.identity.rolledBack.reason;
      if (error instanceof LeaseError && !canceled) {
        throw error;
      }
      throw noResponseError(request, node, error);
    }
  }

  /** Tests a new connection. If it responds, polls and watches that stay silent end early. */
  async probe(node: string, signal: AbortSignal): Promise<void> {
    if (!this.#probing.has(node)) {
      this.#probing.add(node);
      const request = { ...statusRequest, fresh: true, read: () => {} };
      await this.send(node, request, signal).catch(() => {});
      this.#probing.delete(node);
    }
  }

  /** Opens a stream of events. The caller reads it, and ends it with `signal`. */
  async open(
    node: string,
    path: string,
    headers: Record<string, string>,
    signal: AbortSignal,
  ): Promise<{ body: ReadableStream<Uint8Array>; verify: Accepted['verify'] }> {
    if (this.identity.rolledBack.aborted) {
      await this.#requireSuccessor(node, signal);
    }
    const request = { operation: 'watch', path, mutates: false };
    const { response, verify } = await this.#exchange(node, request, headers, signal);
    const { body } = response;
    if (!body) {
      throw new UnavailableError(`${node} did not return an event stream`);
    }
    return { body, verify };
  }

  /**
   * After a rollback, throws unless `node` belongs to a restored cluster. It sends a harmless
   * status request. A restored cluster rejects the old cluster ID, which makes
   * #handleWrongCluster() switch to the new ID and reset `identity.rolledBack`.
   */
  async #requireSuccessor(node: string, signal: AbortSignal): Promise<void> {
    await this.#exchange(node, statusRequest, {}, signal)
      .then(({ response }) => unlessAborted(response.text(), signal))
      .catch(() => {}); // the result shows in identity.rolledBack
    const error = this.identity.rolledBack.reason as RolledBackError | undefined;
    if (error) {
      this.endpoints.failed(node);
      throw this.#reportClusterError(error, node);
    }
  }

  /** Sends a request with the pinned cluster ID, and throws if the node rejects it. */
  async #exchange(
    node: string,
    request: Omit<Request<never>, 'read'>,
    extra: Record<string, string>,
    signal: AbortSignal,
  ): Promise<Accepted> {
    const body = request.body ? JSON.stringify(request.body) : null;
    // An endpoint is stale if it has been failing for a while. A new connection may work better.
    const fresh = request.fresh || this.endpoints.isStale(node);
    // To keep web pages out, a node can reject unknown host names. A page cannot send a Sec-
    // header, so this one exempts the request from that check.
    const headers = await this.#withAuthorization(
      { ...extra, 'sec-leasenode-client': 'typescript' },
      signal,
    );
    if (signal.aborted) {
      throw new UnavailableError(
        `${request.operation}: request not sent: ${describe(signal.reason)}`,
        signal.reason,
      );
    }
    if (request.mutates) {
      this.identity.rolledBack.throwIfAborted(); // detected while waiting for the token
    }

    const expected = this.identity.expectation;
    const sentAt = this.clock(); // read before sending: the lease counts from here
    const began = performance.now();
    const init: RequestInit = {
      method: body === null ? 'GET' : 'POST',
      headers: expected.id === '' ? headers : { ...headers, [clusterIdHeader]: expected.id },
      body,
      signal,
      cache: 'no-store',
      redirect: 'error',
    };
    const fetching = this.connections.fetch(node + request.path, init, { fresh });
    const response = await unlessAborted(fetching, signal);

    this.#recordConnection(response, request, { began, fresh });

    const verify = (): void => {
      const error = this.identity.observe(response.headers, expected);
      if (!error) {
        return;
      }
      this.#reportClusterError(error, node);
      if (error instanceof WrongClusterError && request.mutates) {
        const message = `${request.operation} at ${node}: discarded the response: ${error.message}`;
        throw new OutcomeUnknownError(message, error);
      }
      throw error;
    };
    if (response.ok) {
      return { response, sentAt, verify };
    }

    const fields = await unlessAborted(bodyOf(response), signal);
    const rejection = failure(fields.object('error'));
    if (rejection instanceof WrongClusterError) {
      throw this.#handleWrongCluster(rejection, request.operation, node);
    }
    verify();
    throw rejection;
  }

  /** Tells the pool that a connection works. `fresh` says that it was a new one. */
  #recordConnection(
    response: Response,
    request: Omit<Request<never>, 'read'>,
    { began, fresh }: { began: number; fresh: boolean },
  ): void {
    // If a new connection responds while the pooled ones do not, those are presumed dead, and the
    // waits and watches on them reconnect after `graceMs`. 429 and 5xx do not count: an overloaded
    // node rejects quickly, even while it is still working on the pooled requests.
    if (response.status < 500 && response.status !== 429) {
      // End waits and watches only if the caller asked for the new connection (request.fresh).
      // Doing so for a stale endpoint would loop: the ended watch counts as a failure, so the
      // endpoint stays stale, so the watch reconnects on a new connection, which ends other
      // watches.
      const graceMs = request.fresh ? Math.max(pollHedgeMs, this.hedges.delay()) : Infinity;
      this.connections.served({ began, fresh, graceMs });
    }
  }

  /** Switches to the node's cluster if it is a successor, and then returns a retryable error. */
  #handleWrongCluster(rejection: WrongClusterError, operation: string, node: string): LeaseError {
    const followed = this.identity.follow(rejection);
    if (!followed) {
      return this.#reportClusterError(rejection, node);
    }
    const { expected, actual } = rejection;
    return new UnavailableError(
      `${operation}: a restore has replaced cluster ${expected} with ${actual}`,
    );
  }

  #reportClusterError(error: WrongClusterError | RolledBackError, node: string): LeaseError {
    this.warnings.rejected(node, error);
    // In a microtask, an exception from the callback cannot change the attempt's outcome.
    queueMicrotask(() => this.#onClusterError(error, node));
    return error;
  }

  async #withAuthorization(
    headers: Record<string, string>,
    signal: AbortSignal,
  ): Promise<Record<string, string>> {
    try {
      const text = await unlessAborted(Promise.resolve(this.#getToken()), signal);
      const token = text.trim();
      return token === '' ? headers : { ...headers, authorization: `Bearer ${token}` };
    } catch (error) {
      throw new UnavailableError(
        `request not sent: cannot get the token: ${describe(error)}`,
        error,
      );
    }
  }
}

/** Reads the body of a response, and throws if it does not come from a node. */
async function bodyOf(response: Response): Promise<Fields> {
  const text = await response.text();
  try {
    const body = new Fields(JSON.parse(text));
    if (!response.ok) {
      // This throws for a proxy's JSON, which can have an error field too, but not with a reason.
      body.object('error').text('reason');
    }
    return body;
  } catch {
    throw new UnexpectedResponseError(response.status);
  }
}
