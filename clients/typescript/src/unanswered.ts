// Classifies attempts that got no response from a node. If a mutation may have reached a node, its
// outcome is unknown. If it certainly did not, the node is only unavailable.

import { OutcomeUnknownError, UnavailableError, type LeaseError } from './errors.js';

/** Error codes of failed connection attempts, including certificate errors. */
const notConnected =
  /^(UND_ERR_CONNECT_TIMEOUT|ERR_TLS_CERT_|CERT_|UNABLE_TO_|SELF_SIGNED_|DEPTH_ZERO_|HOSTNAME_MISMATCH|ERR_SSL_.*_ALERT_.*(CERTIFICATE|UNKNOWN_CA))/;

/** A response that did not come from a node, for example a proxy's error page. */
export class UnexpectedResponseError extends Error {
  constructor(readonly status: number) {
    super(
      `unexpected response with status ${status}: it is from a proxy, or the endpoint is not a node's --api-addr`,
    );
  }
}

/** Returns the error for an attempt without a response from a node. */
export function noResponseError(
  { operation, mutates }: { operation: string; mutates: boolean },
  node: string,
  error: unknown,
): LeaseError {
  const text = `${operation} at ${node}: ${describe(error)}${hint(error, node)}`;
  return mutates && !wasNotDelivered(error)
    ? new OutcomeUnknownError(text, error)
    : new UnavailableError(text, error);
}

/** The fields that a network error can have in Node.js. */
interface SystemError {
  code?: string;
  syscall?: string;
  message?: string;
  errors?: unknown[];
  cause?: unknown;
}

/**
 * Returns advice for an error that suggests a wrong scheme or port, such as https:// for a node
 * without TLS, and '' for any other.
 */
function hint(error: unknown, node: string): string {
  if (error instanceof UnexpectedResponseError) {
    // A TLS port responds to plaintext with status 400.
    return error.status === 400 && node.startsWith('http:') ? ', or the node may require TLS' : '';
  }
  const code = ((error as SystemError)?.cause as SystemError | undefined)?.code ?? '';
  return /^(HPE_|ERR_SSL_WRONG_VERSION|EPROTO|ECONNRESET|UND_ERR_SOCKET)/.test(code)
    ? " (if this persists, check the scheme, and that the port is the node's --api-addr)"
    : '';
}

/** Returns the message of any thrown value, followed by that of its cause. */
export function describe(error: unknown): string {
  const { message, code, cause } = error as SystemError;
  const why = cause as SystemError | undefined;
  return [message || code || String(error), why?.message || why?.code].filter(Boolean).join(': ');
}

/** Reports whether a request that failed with `error` has certainly not reached a node. */
function wasNotDelivered(error: unknown): boolean {
  if (error instanceof UnexpectedResponseError) {
    // A proxy's 4xx status normally means that it did not forward the request. Three can also
    // follow a forwarded one: 405 (from a static error page), 408 (a timeout), and 499, which is
    // above the range of 400 to 431.
    return error.status >= 400 && error.status <= 431 && ![405, 408].includes(error.status);
  }
  const cause = (error as SystemError)?.cause as SystemError | undefined; // set by Node.js
  // If a name has several addresses, there is one error for each.
  const causes = (cause?.errors ?? [cause]) as (SystemError | undefined)[];
  return causes.every(failedToConnect);
}

function failedToConnect(error: SystemError | undefined): boolean {
  if (error?.syscall === 'connect' || error?.syscall === 'getaddrinfo') {
    return true;
  }
  return notConnected.test(error?.code ?? '');
}
