// An "attempt" is one HTTP request to one node. A node "serves" it by returning a result or a
// definite error, such as that the key is held.
//
// A "rollback" means that the cluster has gone back to older data, and could grant an epoch twice.
// The ClusterGuard detects it from the responses. All attempts then fail until the client finds a
// "successor": a cluster with a new ID that an operator has restored from a backup.

import type { Clock } from './clock.js';
import type { Connections } from './connections.js';
import { Fields, failure, members } from './convert.js';
import { Discovery } from './discovery.js';
import { Endpoints } from './endpoints.js';
import { LeaseError, UnavailableError, WrongClusterError } from './errors.js';
import { ClusterGuard, type GuardOptions } from './guard.js';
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

/**
 * The connection of an attempt:
 *
 * - 'pooled': any from the pool.
 * - 'requested': a new one, because the sender suspects that the pooled ones are dead.
 * - 'redialed': a new one, because the endpoint has been failing for a while.
 */
type ConnectionKind = 'pooled' | 'requested' | 'redialed';

interface TransportOptions extends GuardOptions {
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
  readonly #guard: ClusterGuard;
  readonly #getToken: () => string | Promise<string>;
  readonly #discovery: Discovery | undefined;
  /** The nodes with an open probe. */
  readonly #probing = new Set<string>();

  constructor(endpoints: readonly string[], options: TransportOptions) {
    this.identity = options.identity;
    this.#guard = new ClusterGuard(options);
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
      if (this.#guard.rollback) {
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
      throw this.#describesOutcome(error, signal) ? error : noResponseError(request, node, error);
    }
  }

  /** Whether `error` says what has become of the request. */
  #describesOutcome(error: unknown, signal: AbortSignal): boolean {
    if (!(error instanceof LeaseError)) {
      return false;
    }
    // A caller can abort with any reason, even another request's LeaseError. Of those reasons, only
    // a rollback applies to this request too.
    return error !== signal.reason || error === this.#guard.rollback;
  }

  /**
   * Sends a request on a new connection, to learn whether the pooled ones are dead.
   * `#recordConnection` acts on the response.
   */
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
    if (this.#guard.rollback) {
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
   * Throws the rollback error unless `node` belongs to a successor. To find out, it sends a status
   * request with the old cluster ID. A successor rejects that ID, which makes the guard adopt the
   * new one and clear `rollback`.
   */
  async #requireSuccessor(node: string, signal: AbortSignal): Promise<void> {
    await this.#exchange(node, statusRequest, {}, signal)
      .then(({ response }) => unlessAborted(response.text(), signal))
      .catch(() => {}); // only the effect on the guard matters
    const error = this.#guard.rollback;
    if (error) {
      this.endpoints.failed(node);
      this.#guard.report(error, node);
      throw error;
    }
  }

  /** Sends a request with the ID of the client's cluster, and throws if the node rejects it. */
  async #exchange(
    node: string,
    request: Omit<Request<never>, 'read'>,
    extra: Record<string, string>,
    signal: AbortSignal,
  ): Promise<Accepted> {
    const body = request.body ? JSON.stringify(request.body) : null;
    const connection = this.#chooseConnection(node, request);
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
    if (request.mutates && this.#guard.rollback) {
      throw this.#guard.rollback; // detected while waiting for the token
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
    const fresh = connection !== 'pooled';
    const fetching = this.connections.fetch(node + request.path, init, { fresh });
    const response = await unlessAborted(fetching, signal);

    this.#recordConnection(response, connection, began);

    const verify = () => this.#guard.verify(response, { node, request, expected });
    if (response.ok) {
      return { response, sentAt, verify };
    }

    const fields = await unlessAborted(bodyOf(response), signal);
    const rejection = failure(fields.object('error'));
    if (rejection instanceof WrongClusterError) {
      throw this.#guard.handleWrongCluster(rejection, request.operation, node);
    }
    verify();
    throw rejection;
  }

  #chooseConnection(node: string, request: { fresh?: boolean }): ConnectionKind {
    if (request.fresh) {
      return 'requested';
    }
    return this.endpoints.needsRedial(node) ? 'redialed' : 'pooled';
  }

  /** Tells the pool that a connection works. */
  #recordConnection(response: Response, connection: ConnectionKind, began: number): void {
    // If a new connection responds while the pooled ones do not, those are presumed dead, and the
    // waits and watches on them reconnect after `graceMs`. 429 and 5xx do not count: an overloaded
    // node rejects quickly, even while it is still working on the pooled requests.
    if (response.status < 500 && response.status !== 429) {
      // A 'redialed' connection must not make them reconnect, or there would be a loop: an
      // interrupted watch counts as a failure, so it redials too, which interrupts other watches.
      const graceMs =
        connection === 'requested' ? Math.max(pollHedgeMs, this.hedges.delay()) : Infinity;
      this.connections.served({ began, fresh: connection !== 'pooled', graceMs });
    }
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
