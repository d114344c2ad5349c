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
  unknown?: LeaseError | undefined;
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
  /** Throws if the response must be discarded. Call it after each read: the cluster may have been replaced meanwhile. */
  verify: () => void;
}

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
  readonly #token: () => string | Promise<string>;
  readonly #discovery: Discovery | undefined;
  /** The nodes with an open probe. */
  readonly #probed = new Set<string>();

  constructor(endpoints: readonly string[], options: TransportOptions) {
    this.identity = options.identity;
    this.#onClusterError = options.onClusterError;
    this.clock = options.clock;
    this.connections = options.connections;
    this.#token = options.token;
    this.endpoints = new Endpoints(endpoints);
    this.warnings = options.warnings;
    const status = { operation: 'status', path: '/v1/status', mutates: false, read: members };
    this.#discovery = options.fixedEndpoints
      ? undefined
      : new Discovery(this.endpoints, (node, signal) => this.send(node, status, signal));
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
        await this.#findSuccessor(node, signal);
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
      // The reason of a cancellation can be a LeaseError too, but says nothing about the outcome.
      const canceled = error === signal.reason && error !== this.identity.rolledBack.reason;
      throw error instanceof LeaseError && !canceled
        ? error
        : noResponseError(request, node, error);
    }
  }

  /** Sends a request on a new connection. If that responds, long reads that stay silent end early. */
  async probe(node: string, signal: AbortSignal): Promise<void> {
    if (!this.#probed.has(node)) {
      this.#probed.add(node);
      await this.send(
        node,
        { operation: 'status', path: '/v1/status', mutates: false, fresh: true, read: () => {} },
        signal,
      ).catch(() => {});
      this.#probed.delete(node);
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
      await this.#findSuccessor(node, signal);
    }
    const {
      response: { body },
      verify,
    } = await this.#exchange(node, { operation: 'watch', path, mutates: false }, headers, signal);
    if (!body) {
      throw new UnavailableError(`${node} did not return an event stream`);
    }
    return { body, verify };
  }

  /** After a rollback, throws unless `node` belongs to a restored cluster. It finds out with a read, which cannot repeat an epoch. */
  async #findSuccessor(node: string, signal: AbortSignal): Promise<void> {
    await this.#exchange(
      node,
      { operation: 'status', path: '/v1/status', mutates: false },
      {},
      signal,
    )
      .then(({ response }) => unlessAborted(response.text(), signal))
      .catch(() => {}); // only the effect on the pin matters
    const error = this.identity.rolledBack.reason as RolledBackError | undefined;
    if (error) {
      this.endpoints.failed(node);
      throw this.#report(error, node);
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
    const fresh = request.fresh || this.endpoints.isStale(node);
    // With the Sec- header, which browsers drop, the node accepts any host name.
    const headers = await this.#headers({ ...extra, 'sec-leasenode-client': 'typescript' }, signal);
    if (signal.aborted) {
      throw new UnavailableError(
        `${request.operation}: request not sent: ${describe(signal.reason)}`,
        signal.reason,
      );
    }
    if (request.mutates) {
      this.identity.rolledBack.throwIfAborted(); // detected while waiting for the token
    }
    const sent = this.identity.expectation;
    const sentAt = this.clock(); // read before sending: the lease counts from here
    const began = performance.now();
    const response = await unlessAborted(
      this.connections.fetch(
        node + request.path,
        {
          method: body === null ? 'GET' : 'POST',
          headers: sent.id === '' ? headers : { ...headers, [clusterIdHeader]: sent.id },
          body,
          signal,
          cache: 'no-store',
          redirect: 'error',
        },
        { fresh },
      ),
      signal,
    );
    if (response.status < 500 && response.status !== 429) {
      // shedding load is quick, and proves nothing
      // Ending a watch makes its endpoint stale, which must not end the next watch.
      this.connections.served({
        began,
        fresh,
        graceMs: request.fresh ? Math.max(pollHedgeMs, this.hedges.delay()) : Infinity,
      });
    }
    const verify = (): void => {
      const error = this.identity.observe(response.headers, sent);
      if (error) {
        this.#report(error, node);
        throw error instanceof WrongClusterError && request.mutates
          ? new OutcomeUnknownError(
              `${request.operation} at ${node}: discarded the response: ${error.message}`,
              error,
            )
          : error;
      }
    };
    if (response.ok) {
      return { response, sentAt, verify };
    }
    const rejection = failure((await unlessAborted(bodyOf(response), signal)).object('error'));
    if (rejection instanceof WrongClusterError) {
      throw this.identity.follow(rejection)
        ? new UnavailableError(
            `${request.operation}: a restore has replaced cluster ${rejection.expected} with ${rejection.actual}`,
          )
        : this.#report(rejection, node);
    }
    verify();
    throw rejection;
  }

  #report(error: WrongClusterError | RolledBackError, node: string): LeaseError {
    this.warnings.rejected(node, error);
    queueMicrotask(() => this.#onClusterError(error, node)); // an exception there must not change the outcome
    return error;
  }

  async #headers(
    headers: Record<string, string>,
    signal: AbortSignal,
  ): Promise<Record<string, string>> {
    try {
      const token = (await unlessAborted(Promise.resolve(this.#token()), signal)).trim();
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
      body.object('error').text('reason'); // a proxy's JSON can have an error field too
    }
    return body;
  } catch {
    throw new UnexpectedResponseError(response.status);
  }
}

/** A response that did not come from a node, for example a proxy's error page. */
class UnexpectedResponseError extends Error {
  constructor(readonly status: number) {
    super(
      `unexpected response with status ${status}: it is from a proxy, or the endpoint is not a node's --api-addr`,
    );
  }
}

/** Returns the error for an attempt without a response from a node. */
export function noResponseError(
  { operation, mutates }: Pick<Request<never>, 'operation' | 'mutates'>,
  node: string,
  error: unknown,
): LeaseError {
  const text = `${operation} at ${node}: ${describe(error)}${hint(error)}`;
  return mutates && !wasNotDelivered(error)
    ? new OutcomeUnknownError(text, error)
    : new UnavailableError(text, error);
}

interface SystemError {
  code?: string;
  syscall?: string;
  message?: string;
  errors?: unknown[];
  cause?: unknown;
}

/** Names the likely mistake if a connection was made, but not to an HTTP server of the expected kind. */
function hint(error: unknown): string {
  const code = ((error as SystemError)?.cause as SystemError | undefined)?.code ?? '';
  return /^(HPE_|ERR_SSL_WRONG_VERSION|ECONNRESET|UND_ERR_SOCKET)/.test(code)
    ? " (if this persists, check the scheme, and that the port is the node's --api-addr)"
    : '';
}

function describe(error: unknown): string {
  const { message, code, cause } = error as SystemError;
  const why = cause as SystemError | undefined;
  return [message || code || String(error), why?.message || why?.code].filter(Boolean).join(': ');
}

/** Reports whether a request that failed with `error` has certainly not reached a node. */
function wasNotDelivered(error: unknown): boolean {
  if (error instanceof UnexpectedResponseError) {
    // Proxies also use 405 (for a static error page), 408 and 499 after they have forwarded a request.
    return error.status >= 400 && error.status <= 431 && ![405, 408].includes(error.status);
  }
  const cause = (error as SystemError)?.cause as SystemError | undefined; // set by Node.js
  const causes = (cause?.errors ?? [cause]) as (SystemError | undefined)[];
  return causes.every(
    (c) =>
      c?.syscall === 'connect' || c?.syscall === 'getaddrinfo' || notConnected.test(c?.code ?? ''),
  );
}

/** Error codes of failed connection attempts, including certificate errors. */
const notConnected =
  /^(UND_ERR_CONNECT_TIMEOUT|ERR_TLS_CERT_|CERT_|UNABLE_TO_|SELF_SIGNED_|DEPTH_ZERO_|HOSTNAME_MISMATCH|ERR_SSL_.*_ALERT_.*(CERTIFICATE|UNKNOWN_CA))/;
