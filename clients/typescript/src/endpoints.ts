// A node "serves" a request if it returns a result or a definite error, such as that the key is
// held. Calls report what happens to their attempts, and an endpoint that does not serve them is:
//
// - "suspect" from its first failed or overdue attempt until it serves one;
// - "silent" if, in addition, another endpoint has served a later attempt of the same call;
// - "stale" once it has been suspect for `redialMs`.
//
// When all endpoints are stale, the addresses that the cluster's members advertise go "on trial" at
// the front of the order. As soon as any endpoint serves, the others on trial are dropped.
// Parameters named `node` are endpoint URLs.

/** The time per endpoint before a client gives up on its pooled connections. */
const redialIntervalMs = 500;
/** Exceeds the size of any cluster. */
const maxMembers = 32;

/** The state of an endpoint whose attempts have failed or been overdue since it last served one. */
interface Suspicion {
  since: number;
  /** Another endpoint has served a call that this one received first. */
  silent: boolean;
}

/**
 * Endpoints chooses where attempts go. It stays with an endpoint as long as that serves. An
 * endpoint is not a node: behind a load balancer or a DNS name, a new connection may reach another.
 *
 * Discovered members are a last resort, because their addresses may be unreachable from here.
 */
export class Endpoints {
  /** The configured endpoints. */
  readonly all: readonly string[];
  /** After this time without success, an endpoint is tried on another connection. */
  readonly redialMs: number;
  readonly #suspects = new Map<string, Suspicion>();
  readonly #servedAt = new Map<string, number>();
  /** The preferred endpoint first, and the one that failed most recently last. */
  #order: string[];
  /** The URLs of the discovered members, by ID. */
  #members = new Map<string, string>();
  /** The discovered members in `#order` that have not served yet. */
  readonly #onTrial = new Set<string>();

  constructor(endpoints: readonly string[]) {
    this.all = [...new Set(endpoints)];
    this.redialMs = redialIntervalMs * this.all.length;
    // Start at a random endpoint, so that clients spread over the nodes.
    const first = Math.floor(Math.random() * this.all.length);
    this.#order = [...this.all.slice(first), ...this.all.slice(0, first)];
  }

  /** The endpoint for a first attempt. Any will do: nodes forward to the leader. */
  get current(): string {
    return this.#order[0]!;
  }

  get byPreference(): string[] {
    return [...this.#order];
  }

  /**
   * Replaces the discovered members with those that `source` reports. One that is down keeps its
   * address.
   */
  setMembers(addresses: Map<string, string>, source: string): void {
    const members = new Map<string, string>();
    for (const [id, address] of [...addresses].slice(0, maxMembers)) {
      const url =
        address === '' ? this.#members.get(id) : `${new URL(source).protocol}//${address}`;
      if (url) {
        members.set(id, url);
      }
    }
    this.#members = members;

    const known = [...this.all, ...members.values()];
    this.#drop(this.#order.filter((node) => !known.includes(node)));
  }

  /** Records that `node` has served an attempt. Other members on trial are no longer needed. */
  served(node: string): void {
    this.#servedAt.set(node, performance.now());
    this.#suspects.delete(node);
    this.#onTrial.delete(node);
    this.#drop([...this.#onTrial]);
  }

  /** Like `overdue`, and moves `node` to the end of the order. */
  failed(node: string): void {
    this.overdue(node);
    this.#order.sort((a, b) => Number(a === node) - Number(b === node));
  }

  /** Starts to suspect `node`. If all endpoints are stale, the discovered members get a trial. */
  overdue(node: string): void {
    if (!this.#suspects.has(node) && this.#order.includes(node)) {
      this.#suspects.set(node, { since: performance.now(), silent: false });
    }
    if (this.#order.every((other) => this.isStale(other))) {
      const untried = [...this.#members.values()].filter((member) => !this.#order.includes(member));
      untried.forEach((member) => this.#onTrial.add(member));
      this.#order.unshift(...untried);
    }
  }

  #drop(nodes: string[]): void {
    for (const node of nodes) {
      this.#order = this.#order.filter((other) => other !== node);
      this.#suspects.delete(node);
      this.#servedAt.delete(node);
      this.#onTrial.delete(node);
    }
  }

  /** Records that `winner` has served a call while an earlier attempt at `node` was open. */
  overtaken(node: string, winner: string): void {
    const suspicion = this.#suspects.get(node);
    if (suspicion) {
      suspicion.silent = true;
      this.#order = [
        winner,
        ...this.#order.filter((other) => other !== node && other !== winner),
        node,
      ];
    }
  }

  isSilent(node: string): boolean {
    return this.#suspects.get(node)?.silent ?? false;
  }

  /** Reports whether `node` has served nothing since `time`, while the current endpoint has. */
  isSilentSince(node: string, time: number): boolean {
    const servedAt = this.#servedAt.get(node) ?? -Infinity;
    const currentServedAt = this.#servedAt.get(this.current) ?? -Infinity;
    return servedAt < time && currentServedAt > time;
  }

  /**
   * Reports whether `node` has failed for so long that its pooled connections should be bypassed.
   */
  isStale(node: string): boolean {
    const suspectSince = this.#suspects.get(node)?.since ?? Infinity;
    return performance.now() - suspectSince >= this.redialMs;
  }
}
