import { Health } from './health.js';

/** The time per endpoint before a client gives up on its pooled connections. */
const redialIntervalMs = 500;
/** Exceeds the size of any cluster. */
const maxMembers = 32;

/**
 * Endpoints chooses where attempts go. It stays with an endpoint as long as that "serves",
 * which is to return results or definite errors. An endpoint is a URL, not a node: behind a load
 * balancer or a DNS name, a new connection may reach another.
 *
 * Discovered members are a last resort, because their addresses may be unreachable from here.
 */
export class Endpoints {
  /** The configured endpoints. */
  readonly all: readonly string[];
  /** After this time without success, an endpoint is tried on another connection. */
  readonly redialMs: number;
  readonly #health = new Map<string, Health>();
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
    this.#drop(this.#order.filter((url) => !known.includes(url)));
  }

  /** Records that `url` has served an attempt. Other members on trial are no longer needed. */
  served(url: string): void {
    this.#healthOf(url).served();
    this.#onTrial.delete(url);
    this.#drop([...this.#onTrial]);
  }

  /** Records that an attempt at `url` has failed, so that the next goes elsewhere. */
  failed(url: string): void {
    this.overdue(url);
    this.#moveToBack(url);
  }

  /** Records that an attempt at `url` is taking too long. */
  overdue(url: string): void {
    if (this.#order.includes(url)) {
      this.#healthOf(url).suspect();
    }
    if (this.#order.every((other) => this.needsRedial(other))) {
      this.#putMembersOnTrial();
    }
  }

  /** Records that `winner` has served a call while an earlier attempt at `url` was open. */
  overtaken(url: string, winner: string): void {
    const health = this.#health.get(url);
    if (health && health.state !== 'healthy') {
      health.overtaken();
      const others = this.#order.filter((other) => other !== url && other !== winner);
      this.#order = [winner, ...others, url];
    }
  }

  isSilent(url: string): boolean {
    return this.#health.get(url)?.state === 'silent';
  }

  /** Reports whether `url` has served nothing since `time`, while the current endpoint has. */
  lagsSince(url: string, time: number): boolean {
    const servedAt = this.#health.get(url)?.servedAt ?? -Infinity;
    const currentServedAt = this.#health.get(this.current)?.servedAt ?? -Infinity;
    return servedAt < time && currentServedAt > time;
  }

  /** Reports whether `url` has failed for so long that its pooled connections may be dead. */
  needsRedial(url: string): boolean {
    return (this.#health.get(url)?.unhealthyMs ?? 0) >= this.redialMs;
  }

  #healthOf(url: string): Health {
    const health = this.#health.get(url) ?? new Health();
    this.#health.set(url, health);
    return health;
  }

  /** Prefers the members that are not in use, until any endpoint serves. */
  #putMembersOnTrial(): void {
    const untried = [...this.#members.values()].filter((member) => !this.#order.includes(member));
    untried.forEach((member) => this.#onTrial.add(member));
    this.#order.unshift(...untried);
  }

  #moveToBack(url: string): void {
    const others = this.#order.filter((other) => other !== url);
    const moved = this.#order.filter((other) => other === url);
    this.#order = [...others, ...moved];
  }

  #drop(urls: string[]): void {
    for (const url of urls) {
      this.#order = this.#order.filter((other) => other !== url);
      this.#health.delete(url);
      this.#onTrial.delete(url);
    }
  }
}
