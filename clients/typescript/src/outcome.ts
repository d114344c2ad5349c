// Chooses the error that a caller sees after several attempts of one request.
//
// Suppose that the response to an acquire is lost, which sets `request.unknownError`, and that its
// retry is rejected because the node is overloaded. That rejection is "inconclusive": the first
// attempt may still have been granted, so the caller must be told that the outcome is unknown.

import {
  InvalidError,
  OutcomeUnknownError,
  UnavailableError,
  WrongClusterError,
  type LeaseError,
} from './errors.js';
import type { Limit } from './limit.js';
import type { Request } from './transport.js';

/** A retry that is rejected for one of these reasons says nothing about earlier attempts. */
const inconclusive = new Set([
  'UNAVAILABLE',
  'EXHAUSTED',
  'FORBIDDEN',
  'UNAUTHENTICATED',
  'WRONG_CLUSTER',
]);

export function isInconclusive(rejection: LeaseError): boolean {
  // The limit on the TTL is a setting, which may have changed since an earlier attempt.
  const bySetting = rejection instanceof InvalidError && rejection.field === 'ttl_ms';
  return inconclusive.has(rejection.reason) || bySetting;
}

/** Returns `rejection`, or an unknown outcome if an earlier attempt may still have been applied. */
export function keepUnknown(request: Request<unknown>, rejection: LeaseError): LeaseError {
  if (!request.unknownError || !isInconclusive(rejection)) {
    return rejection;
  }
  const message = `${request.unknownError.message}; retry rejected: ${rejection.message}`;
  return new OutcomeUnknownError(message, rejection, requestIdOf(request));
}

function requestIdOf(request: Request<unknown>): string | undefined {
  return request.body?.['request_id'] as string | undefined;
}

/** Returns the error of a call that was canceled or has run out of time. */
export function finalError(request: Request<unknown>, limit: Limit, error: LeaseError): LeaseError {
  const ending = limit.signal.aborted ? 'giving up' : 'giving up: no time left to retry';
  const text = `${error.message}; ${ending}`;
  const cause = limit.signal.aborted ? limit.signal.reason : error.cause;
  if (error instanceof WrongClusterError) {
    return new WrongClusterError(error.expected, error.actual, error.successor, cause);
  }
  return error instanceof OutcomeUnknownError
    ? new OutcomeUnknownError(text, cause, requestIdOf(request))
    : new UnavailableError(text, cause);
}
