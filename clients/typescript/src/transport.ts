// Sends single HTTP requests to the nodes. Each is an "attempt": call.ts and wait.ts decide when
// to retry, and at which node. A node "serves" an attempt if it returns a result or a definite
// error, such as that the key is held.
//
// Every attempt goes through `#exchange`. It adds the token and the cluster's ID, chooses a
// connection, and lets the ClusterGuard check that the response can be trusted.

import { Budget } from './budget.js';
import type { Clock } from './clock.js';
import type { Connections } from './connections.js';
import { Fields, failure, members } from './convert.js';
import { parseToken } from './credentials.js';
import { Endpoints } from './endpoints.js';
import { LeaseError, UnavailableError, WrongClusterError } from './errors.js';
import { ClusterGuard, type GuardOptions } from './guard.js';
import { clusterIdHeader, type Identity } from './identity.js';
import { timeoutSignal, unlessAborted } from './limit.js';
import { PollSlots } from './pollslot.js';
import { realTime } from './realtime.js';
import { HedgePolicy, pollHedgeMs } from './retry.js';
import { UnexpectedResponseError, describe, noResponseError } from './unanswered.js';
import { Upkeep, type UpkeepOptions } from './upkeep.js';
import type { Warnings } from './warnings.js';

/** An HTTP API request and the decoder of its response. */
export interface Request<T> {
  /** For messages: `acquire "orders/7"`. */
  operation: string;
  path: string;
  /** A request with a body is a POST, and one without is a GET. */
  body?: Record<string, unknown>;
  /** The request changes state, so without a response its outcome is unknown. */
  mutates: boolean;
  /** The leader may delay the request to batch it, so its latency says nothing about the node. */
  lingers?: boolean;
  /** It has its own connections, and gets tokens first. */
  renewal?: boolean;
  /** It does not keep the process alive. */
  background?: boolean;
  /** Bypasses the pooled connections, which may be dead. */
  fresh?: boolean;
  /** The attempt has taken a token, which also pays for a new connection if one is due. */
  paid?: boolean;
  /**
   * Set if the request is itself recovery traffic, so that even its first attempt takes a token.
   * The call fails with this error if it gets none.
   */
  cause?: LeaseError | undefined;
  /** Reports why the request is taking long, at least every 2 s until a node has served it. */
  onDelay?: (error: LeaseError) => void;
  /** The retry loop stores here the error of the latest attempt that may have been applied. */
  unknownError?: LeaseError | undefined;
  /** Decodes a response. May be called more than once. */
  read: (response: Fields, sentAt: number) => T;
}

/**
 * The connection of an attempt:
 *
 * - 'pooled': a connection from the pool.
 * - 'requested': a new connection, because the request has `fresh` set.
 * - 'redialed': a new connection, because the node has been failing for a while.
 */
type ConnectionKind = 'pooled' | 'requested' | 'redialed';

interface TransportOptions extends GuardOptions, UpkeepOptions {
  clock: Clock;
  connections: Connections;
  token: () => string | Promise<string>;
}

/** A successful response whose body has not been read yet. */
interface Accepted {
  response: Response;
  sentAt: number;
  /**
   * Throws if the response is from another cluster, or from one that has lost data. Call it after
   * each read of the body, because another request may have found that out during the read.
   */
  verify: () => void;
}

/**
 * To keep web pages out, a node can reject unknown host names. A page cannot send a Sec- header, so
 * this one exempts a request from that check.
 */
const notFromWebPage = { 'sec-leasenode-client': 'typescript' };

const statusRequest = { operation: 'status', path: '/v1/status', mutates: false };
/** The time that a node allows for a handshake. */
const pingTimeoutMs = 10_000;

/** Transport sends single attempts, and holds the state that calls, waits and watches share. */
export class Transport {
  readonly clock: Clock;
  readonly identity: Identity;
  readonly connections: Connections;
  readonly endpoints: Endpoints;
  readonly warnings: Warnings;
  readonly hedges = new HedgePolicy();
  /** For the requests that linger, whose latency says nothing about the others. */
  readonly lingeringHedges = new HedgePolicy();
  readonly budget = new Budget();
  readonly pollSlots = new PollSlots();
  readonly upkeep: Upkeep;
  readonly #guard: ClusterGuard;
  readonly #getToken: () => string | Promise<string>;
  /** The nodes for which a call of `probe` is in progress. */
  readonly #probing = new Set<string>();

  constructor(endpoints: readonly string[], options: TransportOptions) {
    this.identity = options.identity;
    this.#guard = new ClusterGuard(options);
    this.clock = options.clock;
    this.connections = options.connections;
    this.#getToken = options.token;
    this.endpoints = new Endpoints(endpoints);
    this.warnings = options.warnings;
    this.connections.onManyLongReads = (count) => this.warnings.manyLongReads(count);
    this.connections.hasSeveralHosts = () => this.endpoints.hasSeveralHosts;
    this.upkeep = new Upkeep(this, options);
  }

  /** Records that `node` has served an attempt. */
  served(node: string): void {
    this.endpoints.served(node);
    this.warnings.served();
    this.upkeep.served(node);
  }

  /** Records that `node` has not served an attempt, so that the next goes elsewhere. */
  failed(node: string, error: LeaseError): void {
    this.endpoints.failed(node);
    this.warnings.failed(node, error);
  }

  /** Makes one attempt at a node. It settles as soon as `signal` is aborted. */
  async send<T>(node: string, request: Request<T>, signal: AbortSignal): Promise<T> {
    try {
      if (this.#guard.rollback) {
        await this.#requireRestoredCluster(node, signal, request.background);
      }
      const headers: Record<string, string> = request.body
        ? { 'content-type': 'application/json' }
        : {};
      const { response, sentAt, verify } = await this.#exchange(node, request, headers, signal);
      const body = await unlessAborted(bodyOf(response), signal);
      verify();
      this.upkeep.stayConnected ||= request.renewal || request.path === '/v1/acquire';
      if (request.renewal) {
        this.endpoints.renewed();
      }
      return request.read(body, sentAt);
    } catch (error) {
      throw this.#describesOutcome(error, signal) ? error : noResponseError(request, node, error);
    }
  }

  /** Whether `error` says what has become of this request, so that `send` can throw it as it is. */
  #describesOutcome(error: unknown, signal: AbortSignal): boolean {
    if (!(error instanceof LeaseError)) {
      return false;
    }
    // A caller can abort `signal` with the LeaseError of another request, which says nothing about
    // this request. The exception is a rollback of the cluster, which fails all requests.
    const isAbortReason = error === signal.reason;
    return !isAbortReason || error === this.#guard.rollback;
  }

  /** Reads the addresses of the members, by ID, without keeping the process alive. */
  members(node: string, signal: AbortSignal): Promise<Map<string, string>> {
    return this.send(node, { ...statusRequest, background: true, read: members }, signal);
  }

  /** Has a node authenticate a pooled connection, and reports whether it has responded. */
  async ping(node: string, { renewal }: { renewal: boolean }): Promise<boolean> {
    const signal = timeoutSignal(pingTimeoutMs);
    try {
      const headers = await this.#withAuthorization(notFromWebPage, signal);
      const init = { method: 'POST', headers, body: '{}', signal };
      const response = await this.connections.fetch(`${node}/v1/ping`, init, {
        renewal,
        background: true,
      });
      await response.text();
      return response.status < 500;
    } catch {
      return false;
    }
  }

  /**
   * Sends a status request on a new connection, for a watch that has gone silent. If the node
   * responds, `#recordConnection` concludes that the pooled connections may be dead.
   */
  async probe(node: string, signal: AbortSignal): Promise<void> {
    if (!this.#probing.has(node)) {
      this.#probing.add(node);
      const paid = await this.budget.take(signal);
      if (paid) {
        const request = { ...statusRequest, fresh: true, read: () => {} };
        await this.send(node, request, signal).catch(() => {});
      }
      this.#probing.delete(node);
    }
  }

  /** Opens a stream of events. The caller reads it, and ends it with `signal`. */
  async open(
    node: string,
    { path, paid }: { path: string; paid: boolean },
    headers: Record<string, string>,
    signal: AbortSignal,
  ): Promise<{ body: ReadableStream<Uint8Array>; verify: Accepted['verify'] }> {
    if (this.#guard.rollback) {
      await this.#requireRestoredCluster(node, signal);
    }
    const request = { operation: 'watch', path, paid, mutates: false };
    const { response, verify } = await this.#exchange(node, request, headers, signal);
    const { body } = response;
    if (!body) {
      throw new UnavailableError(`${node} did not return an event stream`);
    }
    return { body, verify };
  }

  /**
   * Runs before each attempt after a "rollback": the cluster has gone back to older data, and could
   * grant an epoch twice. It throws the rollback error, unless an operator has since restored a
   * backup into a new cluster, and `node` belongs to that one.
   *
   * To find out, it sends a status request with the old cluster ID. A restored cluster rejects that
   * ID, which makes the guard adopt the new ID and clear `rollback`.
   */
  async #requireRestoredCluster(
    node: string,
    signal: AbortSignal,
    background = false,
  ): Promise<void> {
    await this.#exchange(node, { ...statusRequest, background }, {}, signal)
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
    extraHeaders: Record<string, string>,
    signal: AbortSignal,
  ): Promise<Accepted> {
    if (request.path !== statusRequest.path) {
      this.upkeep.used(); // its own requests must not keep it running
    }
    const body = request.body ? JSON.stringify(request.body) : null;
    const connection = this.#chooseConnection(node, request);
    const headers = await this.#withAuthorization({ ...extraHeaders, ...notFromWebPage }, signal);
    this.#checkStillWanted(request, signal);

    const expected = this.identity.expectation; // the cluster ID and log index known so far
    const sentAt = this.clock(); // read before sending: the lease counts from here
    const began = realTime.now();
    const init: RequestInit = {
      method: body === null ? 'GET' : 'POST',
      headers: expected.id === '' ? headers : { ...headers, [clusterIdHeader]: expected.id },
      body,
      signal,
      cache: 'no-store',
      redirect: 'error',
    };
    const fresh = connection !== 'pooled';
    const fetching = this.connections.fetch(node + request.path, init, {
      fresh,
      renewal: request.renewal,
      background: request.background,
    });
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

  /** Throws if an abort or a rollback has happened while a request was waiting for its token. */
  #checkStillWanted(request: { operation: string; mutates: boolean }, signal: AbortSignal): void {
    if (signal.aborted) {
      throw new UnavailableError(
        `${request.operation}: request not sent: ${describe(signal.reason)}`,
        signal.reason,
      );
    }
    if (request.mutates && this.#guard.rollback) {
      throw this.#guard.rollback;
    }
  }

  #chooseConnection(node: string, request: Omit<Request<never>, 'read'>): ConnectionKind {
    if (request.fresh) {
      return 'requested';
    }
    if (!request.paid) {
      return 'pooled';
    }
    const forRenewal = request.renewal && this.endpoints.takeRenewalRedial(node);
    const redial = forRenewal || this.endpoints.takeRedial(node);
    return redial ? 'redialed' : 'pooled';
  }

  /**
   * Tells `Connections` that a connection works. If a new connection works while the pooled ones
   * are silent, a firewall has probably dropped those, and `Connections` replaces them.
   */
  #recordConnection(response: Response, connection: ConnectionKind, began: number): void {
    // A quick 429 or 5xx proves nothing about the pooled connections: an overloaded node rejects
    // new requests while it is still working on the pooled ones.
    const overloaded = response.status >= 500 || response.status === 429;
    if (overloaded) {
      return;
    }
    const graceMs = this.#graceAfter(connection);
    this.connections.served({ began, fresh: connection !== 'pooled', graceMs });
  }

  /**
   * Returns how long waits and watches stay on connections that seem dead, before they reconnect.
   *
   * Only a 'requested' connection interrupts them. A 'redialed' one would cause a loop: an
   * interrupted watch counts as a failure, so it redials too, which interrupts other watches.
   */
  #graceAfter(connection: ConnectionKind): number {
    return connection === 'requested' ? Math.max(pollHedgeMs, this.hedges.delay()) : Infinity;
  }

  async #withAuthorization(
    headers: Record<string, string>,
    signal: AbortSignal,
  ): Promise<Record<string, string>> {
    try {
      const text = await unlessAborted(Promise.resolve(this.#getToken()), signal);
      const token = parseToken(text);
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
