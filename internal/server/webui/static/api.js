// Calls to the HTTP interface of the node that this page is from (/openapi.json).

/** Where the token is kept: in this tab, until it is closed. */
const TOKEN = 'leasenode-token';

/** How long a call may take. */
const TIMEOUT_MS = 15_000;

/** What the cluster has refused, or could not do. */
export class Rejection extends Error {
  constructor(status, { reason, message, record, metadata }) {
    super(message);
    this.status = status;
    this.reason = reason;
    this.record = record;
    this.metadata = metadata;
  }

  /** Whether it would help to say who asks. */
  get needsToken() { return this.status === 401; }

  /** Whether the same request is refused again, however often it is sent. */
  get isFinal() { return this.status < 500 && this.status !== 429; }
}

export function setToken(token) {
  if (token === '') sessionStorage.removeItem(TOKEN);
  else sessionStorage.setItem(TOKEN, token);
}

export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;

/** The headers that say who asks. A client certificate needs none. */
export function identity() {
  const token = sessionStorage.getItem(TOKEN);
  return token === null ? {} : { Authorization: `Bearer ${token}` };
}

/** The path of a call with its parameters. Empty ones are left out. */
export function query(path, parameters) {
  const set = Object.entries(parameters).filter(([, value]) => value !== '' && value !== false);
  return set.length === 0 ? path : `${path}?${new URLSearchParams(set)}`;
}

/** The Rejection that an answer with a status from 400 on is. */
export async function rejectionOf(response) {
  try {
    const { error } = await response.json();
    return new Rejection(response.status, error);
  } catch { // a proxy's own page
    return new Rejection(response.status, { reason: 'UNAVAILABLE', message: `The answer was ${response.status} ${response.statusText}, and not from a node.`, record: null, metadata: {} });
  }
}

/** Reads; an error is a Rejection, or that of fetch if no node has answered. */
export async function get(path, parameters = {}) {
  return send(query(path, parameters), { headers: identity() });
}

/** Changes something. If no node has answered, it is not known whether it was done. */
export async function post(path, body) {
  return send(path, { method: 'POST', headers: { ...identity(), 'Content-Type': 'application/json' }, body: JSON.stringify(body) });
}

async function send(url, options) {
  const response = await fetch(url, { ...options, cache: 'no-store', signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (!response.ok) throw await rejectionOf(response);
  return response.json();
}
