import { Health } from './health.js';
import { realTime } from './realtime.js';

/** Multiplied by the number of configured endpoints, this gives `redialMs`: 1.5 s for three. */
const redialIntervalMs = 500;
const minRedialIntervalMs = 250;
const maxRedialIntervalMs = 4000;
/** Limits the discovered members. It exceeds the size of any cluster. */
const maxMembers = 32;

/**
 * Endpoints keeps the cluster's URLs in order of preference, so that requests avoid nodes that are
 * down or slow. An endpoint is a URL, not a node: behind a load balancer or a DNS name, a new
 * connection may reach another node.
 *
 * Four methods report how an attempt (one HTTP request) at an endpoint has gone:
 *
 *     Method     The attempt                               Health becomes  Place in the order
 *     served     got a result or a definite error          healthy         unchanged
 *     overdue    is still open, and taking too long        suspect         unchanged
 *     failed     ended without being served                suspect         last
 *     overtaken  is open, but a later attempt was served   silent          last
 *
 * The order starts with the configured endpoints. If all of them keep failing, the client also
 * tries the addresses that it has discovered from the cluster; see `#putMembersOnTrial`.
 */
export class Endpoints {
  readonly configured: readonly string[];
  /** How long an endpoint can be unhealthy before the client tries it on a new connection. */
  readonly redialMs: number;
  readonly #health = new Map<string, Health>();
  /** The preferred endpoint first, and the one that failed most recently last. */
  #order: string[];
  /** The URLs of the discovered members, by ID. */
  #members = new Map<string, string>();
  /** The discovered members that were added to `#order`, and have not served an attempt yet. */
  readonly #onTrial = new Set<string>();
  /** Since when renewals have needed retries, and when the next may use a new connection. */
  #renewalRedial: { since: number; dueAt: number } | undefined;

  constructor(endpoints: readonly string[]) {
    this.configured = [...new Set(endpoints)];
    this.redialMs = redialIntervalMs * this.configured.length;
    // Start at a random endpoint, so that clients spread over the nodes.
    const first = Math.floor(Math.random() * this.configured.length);
    this.#order = [...this.configured.slice(first), ...this.configured.slice(0, first)];
  }

  /** The endpoint for a first attempt. Any will do: nodes forward to the leader. */
  get current(): string {
    return this.#order[0]!;
  }

  /** The configured endpoints and the discovered members. */
  get known(): string[] {
    return [...new Set([...this.configured, ...this.#members.values()])];
  }

  /** Whether the known endpoints differ in more than their ports. */
  get hasSeveralHosts(): boolean {
    return new Set(this.known.map((url) => url.replace(/:\d+$/, ''))).size > 1;
  }

  get byPreference(): string[] {
    return [...this.#order];
  }

  /**
   * Replaces the discovered members. `addresses` maps their IDs to HOST:PORT, as reported by the
   * endpoint `source`. A member that is down may have no address there, and keeps its previous URL.
   */
  setMembers(addresses: Map<string, string>, source: string): void {
    const members = new Map<string, string>();
    for (const [id, address] of [...addresses].slice(0, maxMembers)) {
      const addressUnknown = address === '';
      const url = addressUnknown
        ? this.#members.get(id)
        : `${new URL(source).protocol}//${address}`;
      if (url) {
        members.set(id, url);
      }
    }
    this.#members = members;

    this.#drop(this.#order.filter((url) => !this.known.includes(url)));
  }

  /**
   * Records that `url` has served an attempt. If discovered members are on trial, that ends the
   * trial: `url` stays in the order, and the other members on trial are removed.
   */
  served(url: string): void {
    this.#healthOf(url).served();
    this.#onTrial.delete(url);
    this.#drop([...this.#onTrial]);
  }

  /** Records that an attempt at `url` has failed, so that the next goes elsewhere. */
  failed(url: string): void {
    this.#suspect(url);
    this.#moveToBack(url);
  }

  /** Records that an attempt at `url` is taking too long. */
  overdue(url: string): void {
    this.#suspect(url);
  }

  #suspect(url: string): void {
    if (this.#order.includes(url)) {
      this.#healthOf(url).suspect();
    }
    if (this.#order.every((other) => this.#healthOf(other).unhealthyMs >= this.redialMs)) {
      this.#putMembersOnTrial();
    }
  }

  /**
   * Records that `winner` has served a call while an earlier attempt at `url` was open. Unless
   * `url` is healthy, it becomes silent, and stays so until it serves an attempt.
   */
  overtaken(url: string, winner: string): void {
    const health = this.#health.get(url);
    if (health && health.state !== 'healthy') {
      health.overtaken();
      const others = this.#order.filter((other) => other !== url && other !== winner);
      this.#order = [winner, ...others, url];
    }
  }

  /** Reports whether `url` was overtaken, and so is probably not working on its attempts. */
  isSilent(url: string): boolean {
    return this.#health.get(url)?.state === 'silent';
  }

  /**
   * Reports whether to retry `url` on a new connection, which it allows at growing intervals. An
   * address that no member advertises may be a load balancer, through which a new connection
   * reaches a node that works.
   */
  takeRedial(url: string): boolean {
    const health = this.#healthOf(url);
    const tooSoon = health.unhealthyMs < this.redialMs || realTime.now() < health.redialAt;
    if (tooSoon || [...this.#members.values()].includes(url)) {
      return false;
    }
    health.redialAt = realTime.now() + Math.min(health.unhealthyMs, maxRedialIntervalMs);
    return true;
  }

  /**
   * Like `takeRedial`, for a renewal of a client that has few other addresses to try. Renewals have
   * their own connection, so other requests may succeed while they keep failing.
   */
  takeRenewalRedial(url: string): boolean {
    if (this.configured.length >= 3 || [...this.#members.values()].includes(url)) {
      return false;
    }
    const now = realTime.now();
    this.#renewalRedial ??= { since: now, dueAt: now + minRedialIntervalMs };
    if (now < this.#renewalRedial.dueAt) {
      return false;
    }
    const intervalMs = Math.max(minRedialIntervalMs, (now - this.#renewalRedial.since) / 2);
    this.#renewalRedial.dueAt = now + Math.min(intervalMs, maxRedialIntervalMs);
    return true;
  }

  renewed(): void {
    this.#renewalRedial = undefined;
  }

  #healthOf(url: string): Health {
    const health = this.#health.get(url) ?? new Health();
    this.#health.set(url, health);
    return health;
  }

  /**
   * Puts the discovered members that are not in the order at its front, "on trial", until any
   * endpoint serves. They are a last resort, because their addresses may be unreachable from here.
   */
  #putMembersOnTrial(): void {
    const untried = [...this.#members.values()].filter((member) => !this.#order.includes(member));
    untried.forEach((member) => this.#onTrial.add(member));
    this.#order.unshift(...untried);
  }

  #moveToBack(url: string): void {
    const others = this.#order.filter((other) => other !== url);
    const moved = this.#order.filter((other) => other === url); // empty if `url` has been dropped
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
