import { endpointURL, listItems } from './addresses.js';
import { checkClusterId, checkNames } from './check.js';
import { systemClock, type Clock } from './clock.js';
import { Connections, type Fetch } from './connections.js';
import { fileToken, tlsContext, type TLSOptions } from './credentials.js';
import { clusterIdVariable, endpointsVariable, timeoutVariable, variable } from './environment.js';
import { InvalidError, type RolledBackError, type WrongClusterError } from './errors.js';
import { Identity } from './identity.js';
import { builtin } from './node.js';
import { Transport } from './transport.js';
import { Warnings } from './warnings.js';

/** Options of a {@link Client}. */
export interface ClientOptions {
  /**
   * The nodes' client addresses in any order, as URLs or `host:port`. Without them, the client
   * reads LEASENODE_ENDPOINTS, and takes its other defaults from LEASENODE_TIMEOUT,
   * LEASENODE_TOKEN_FILE, LEASENODE_TLS_CA, LEASENODE_TLS_CERT and LEASENODE_TLS_KEY. As in the
   * CLI, an empty or damaged variable is an error.
   */
  endpoints?: readonly string[] | undefined;
  /**
   * Uses only `endpoints`. Otherwise the client discovers the members, and uses them when all
   * endpoints fail. Default: true in a browser or with a custom `fetch`.
   */
  fixedEndpoints?: boolean | undefined;
  /**
   * The cluster to use, as shown by `leasenode status`. Default: LEASENODE_CLUSTER_ID, even with
   * `endpoints`, and without that the first cluster that responds.
   */
  clusterId?: string | undefined;
  /**
   * Called for each attempt that fails because a node belongs to another cluster or the cluster was
   * rolled back. Waits, renewals and watches may keep retrying until an operator intervenes.
   */
  onClusterError?: (error: WrongClusterError | RolledBackError, endpoint: string) => void;
  /**
   * Receives a warning when no node has served a request for about 5 s, a node belongs to another
   * or a rolled-back cluster, a renewal is rejected, or a lease is fenced or lost. Warnings are
   * repeated rarely. By default they go to stderr, or the browser's console.
   */
  onWarning?: (message: string) => void;
  /** The timeout of a call, including retries. Default: 10 s. */
  timeoutMs?: number;
  /** The bearer token, which requires HTTPS. A function is called for every attempt. */
  token?: string | (() => string | Promise<string>);
  /** The path of a file with the bearer token, which is reloaded when it changes. Node.js only. */
  tokenFile?: string | undefined;
  /** Certificate files. With this option, all endpoints use HTTPS. */
  tls?: TLSOptions | undefined;
  /**
   * Sends the requests, for proxies or tests. Default: `node:http` in Node.js, and otherwise the
   * global `fetch`.
   */
  fetch?: Fetch;
  /** Replaces the system clock in tests. */
  clock?: Clock;
}

/** Returns the options, completed from the environment. It reads no variable that they replace. */
export function withEnvironment(options: ClientOptions): ClientOptions {
  checkNames(options, [
    'endpoints',
    'fixedEndpoints',
    'clusterId',
    'onClusterError',
    'onWarning',
    'timeoutMs',
    'token',
    'tokenFile',
    'tls',
    'fetch',
    'clock',
  ]);
  const clusterId = options.clusterId ?? clusterIdVariable();
  if (options.endpoints !== undefined) {
    return { ...options, clusterId };
  }
  return {
    ...options,
    endpoints: endpointsVariable(),
    clusterId,
    timeoutMs: options.timeoutMs ?? timeoutVariable(),
    tokenFile:
      options.tokenFile ??
      (options.token === undefined ? variable('LEASENODE_TOKEN_FILE') : undefined),
    tls: options.tls ?? tlsVariables(),
  };
}

function tlsVariables(): TLSOptions | undefined {
  const tls = {
    caFile: variable('LEASENODE_TLS_CA'),
    certFile: variable('LEASENODE_TLS_CERT'),
    keyFile: variable('LEASENODE_TLS_KEY'),
  };
  return Object.values(tls).some(Boolean) ? tls : undefined;
}

/** Validates the options, loads the credentials and returns a transport that uses them. */
export function newTransport(options: ClientOptions): Transport {
  const { token = '', tokenFile, tls, clusterId, onClusterError = () => {} } = options;
  if (tls && options.fetch) {
    throw new InvalidError(
      'fetch',
      'is set together with TLS files',
      'omitted, or handle TLS itself',
    );
  }
  if (tokenFile && token) {
    throw new InvalidError('token', 'is set together with tokenFile', 'omitted');
  }

  const warnings = new Warnings(options.onWarning);
  const warn = (error: InvalidError): void => warnings.notReloaded(error);
  const givenToken = typeof token === 'string' ? () => token : token;
  return new Transport(endpointURLs(options), {
    identity: new Identity(clusterId === undefined ? '' : checkClusterId(clusterId)),
    fixedEndpoints: options.fixedEndpoints ?? (options.fetch !== undefined || !builtin('node:os')),
    access: [options.fetch, token, tokenFile, tls?.caFile, tls?.certFile, tls?.keyFile],
    onClusterError,
    warnings,
    clock: options.clock ?? systemClock(),
    connections: new Connections(options.fetch, tls ? tlsContext(tls, warn) : undefined),
    token: tokenFile ? fileToken(tokenFile, warn) : givenToken,
  });
}

function endpointURLs({ endpoints, tls, token, tokenFile }: ClientOptions): string[] {
  const scheme = tls || token || tokenFile ? 'https://' : 'http://';
  const limit = `one or more node addresses, such as ["${scheme}10.0.0.1:7201"]`;
  const items = Array.isArray(endpoints) ? listItems(endpoints.map(String).join()) : [];
  if (items.length === 0) {
    throw new InvalidError(
      'endpoints',
      endpoints === undefined
        ? 'is not set, and neither is LEASENODE_ENDPOINTS'
        : 'is empty or not an array',
      limit,
    );
  }
  // Checked first: a separator can split a password, and the other errors quote an item.
  if (items.some((item) => item.includes('@'))) {
    throw new InvalidError('endpoints', 'has "@", as in user:password@', limit);
  }
  return items.map((endpoint) => {
    const url = endpointURL(endpoint, scheme);
    if (url === undefined) {
      throw new InvalidError('endpoints', `has ${JSON.stringify(endpoint)}`, limit);
    }
    if (scheme === 'https://' && !url.startsWith(scheme)) {
      throw new InvalidError(
        'endpoints',
        `has ${JSON.stringify(endpoint)}`,
        'https URLs with TLS or a token',
      );
    }
    return url;
  });
}
