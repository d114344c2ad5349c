// The client for the HTTP API of the node that served this page (see /openapi.json).

/** The sessionStorage key of the token that the user has entered to authenticate. */
const TOKEN = 'leasenode-token';

/** The sessionStorage keys of signInNumber() and hasAccess(), which must survive a reload. */
const SIGN_IN = 'leasenode-sign-in';
const HAS_ACCESS = 'leasenode-has-access';

/** How long a call may take. */
const TIMEOUT_MS = 15_000;

/** How long a call is pending before it is taken to wait for a free connection. */
const STUCK_MS = 1500;

/**
 * Has a 'stuck' event for each such call. Over HTTP/1.1 a browser opens 6 connections to a host, for
 * all its windows together, and the watches of a few windows take them all.
 */
export const calls = new EventTarget();

/**
 * Has a 'lost' event when the page may no longer show what it has read, and a 'changed' event when a
 * request that was denied may now succeed. changedAt is the time of the latest such change.
 */
export const access = Object.assign(new EventTarget(), { changedAt: -Infinity });

export function reportAccessChange() {
  access.changedAt = performance.now();
  access.dispatchEvent(new Event('changed'));
}

/** Counts how often the tab has lost access that it had. Credentials that never worked do not count. */
export const signInNumber = () => Number(sessionStorage.getItem(SIGN_IN));

/** Whether the node has accepted the current credentials, since access was last lost. */
export const hasAccess = () => sessionStorage.getItem(HAS_ACCESS) !== null;

export function reportAccess() {
  sessionStorage.setItem(HAS_ACCESS, '');
}

function loseAccess() {
  if (hasAccess()) sessionStorage.setItem(SIGN_IN, signInNumber() + 1);
  sessionStorage.removeItem(HAS_ACCESS);
  access.dispatchEvent(new Event('lost'));
}

/**
 * Reports the failure to read something again. Do not report a first read: a user can lack a
 * permission from the start, and would then never see any data.
 */
export function reportIfDenied(error) {
  if (isDenial(error)) loseAccess();
}

/** Whether a request lacked valid credentials, or a permission. */
export const isDenial = (error) => error?.status === 401 || error?.status === 403;

/** An error response. */
export class Rejection extends Error {
  constructor(status, { reason, message, record, metadata }) {
    super(message);
    this.status = status;
    this.reason = reason;
    this.record = record;
    this.metadata = metadata;
  }

  /** Whether a retry would fail in the same way. */
  get isFinal() {
    return this.status < 500 && this.status !== 429;
  }
}

export function setToken(token) {
  if (token === '') {
    sessionStorage.removeItem(TOKEN);
  } else {
    sessionStorage.setItem(TOKEN, token);
  }
  loseAccess();
}

export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;

/** The authentication headers. A client certificate needs none. */
export function identity() {
  const token = sessionStorage.getItem(TOKEN);
  return token === null ? {} : { Authorization: `Bearer ${token}` };
}

/** Appends the non-empty parameters to path. */
export function query(path, parameters) {
  const set = Object.entries(parameters).filter(([, value]) => value !== '' && value !== false);
  return set.length === 0 ? path : `${path}?${new URLSearchParams(set)}`;
}

/** Converts an error response to a Rejection. */
export async function rejectionOf(response) {
  try {
    const { error } = await response.json();
    return new Rejection(response.status, error);
  } catch {
    // The body is not the API's JSON, so it is probably the error page of a proxy on the way.
    return new Rejection(response.status, {
      reason: 'UNAVAILABLE',
      message: `Unexpected response, possibly from a proxy: ${response.status} ${response.statusText}.`,
      record: null,
      metadata: {},
    });
  }
}

/** Sends a GET. Throws a Rejection, or the error of fetch if there was no response. */
export async function get(path, parameters = {}) {
  return send(query(path, parameters), { headers: identity() });
}

/** Sends a POST. Without a response, the outcome is unknown. */
export async function post(path, body) {
  return send(path, {
    method: 'POST',
    headers: { ...identity(), 'Content-Type': 'application/json' },
    body: JSON.stringify(body),
  });
}

function reportStuck() {
  // HTTP/2 and 3 share one connection. A cached page names no protocol, so look at all requests.
  const isShared = performance.getEntries().some((entry) => /^h[23]/.test(entry.nextHopProtocol));
  if (!isShared) calls.dispatchEvent(new Event('stuck'));
}

async function send(url, options) {
  const timer = setInterval(reportStuck, STUCK_MS);
  const response = await fetch(url, {
    ...options,
    cache: 'no-store',
    signal: AbortSignal.timeout(TIMEOUT_MS),
  }).finally(() => clearInterval(timer));
  if (!response.ok) throw await rejectionOf(response);
  return response.json();
}
