import { InvalidError } from './errors.js';

/** The time per endpoint before a client gives up on its pooled connections. */
const redialIntervalMs = 500;

/** The state of an endpoint whose attempts have failed or been overdue since it last served one. */
interface Suspicion {
  since: number;
  /** Another endpoint has served a call that this one received first. */
  silent: boolean;
}

/**
 * Endpoints chooses where attempts go. It stays with an endpoint as long as that serves. An endpoint
 * is not a node: behind a load balancer or a DNS name, a new connection may reach another.
 */
export class Endpoints {
  readonly all: readonly string[];
  /** After this time without success, an endpoint is tried on another connection. */
  readonly redialMs: number;
  readonly #suspects = new Map<string, Suspicion>();
  /** The preferred endpoint first, and the one that failed most recently last. */
  #order: string[];

  constructor(endpoints: readonly string[]) {
    this.all = [...new Set(checkEndpoints(endpoints))];
    this.redialMs = redialIntervalMs * this.all.length;
    const first = Math.floor(Math.random() * this.all.length);
    this.#order = [...this.all.slice(first), ...this.all.slice(0, first)];
  }

  /** The endpoint for a first attempt. Any will do: nodes forward to the leader. */
  get current(): string { return this.#order[0]!; }
  get byPreference(): string[] { return [...this.#order]; }

  served(node: string): void { this.#suspects.delete(node); }

  failed(node: string): void {
    this.overdue(node);
    this.#order = [...this.#order.filter((other) => other !== node), node];
  }

  overdue(node: string): void {
    if (!this.#suspects.has(node)) {
      this.#suspects.set(node, { since: performance.now(), silent: false });
    }
  }

  /** Records that `winner` has served a call while an earlier attempt at `node` was open. */
  overtaken(node: string, winner: string): void {
    const suspicion = this.#suspects.get(node);
    if (suspicion) {
      suspicion.silent = true;
      this.#order = [winner, ...this.#order.filter((other) => other !== node && other !== winner), node];
    }
  }

  isSilent(node: string): boolean { return this.#suspects.get(node)?.silent ?? false; }

  /** Reports whether `node` has failed for so long that its pooled connections should be closed. */
  isStale(node: string): boolean {
    return performance.now() - (this.#suspects.get(node)?.since ?? Infinity) >= this.redialMs;
  }
}

function checkEndpoints(endpoints: readonly string[]): string[] {
  const limit = 'one or more node URLs, such as ["http://10.0.0.1:7401"]';
  if (!Array.isArray(endpoints) || endpoints.length === 0) {
    throw new InvalidError('endpoints', 'is empty or not an array', limit);
  }
  return endpoints.map((endpoint) => {
    if (typeof endpoint !== 'string' || !/^https?:\/\/[^/?#]+[^?#]*$/.test(endpoint) || !URL.canParse(endpoint)) {
      throw new InvalidError('endpoints', `has ${JSON.stringify(endpoint)}`, limit);
    }
    return endpoint.replace(/\/+$/, '');
  });
}
