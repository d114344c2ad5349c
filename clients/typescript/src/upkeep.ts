import type { Budget } from './budget.js';
import type { Connections } from './connections.js';
import type { Endpoints } from './endpoints.js';
import { isUnserved } from './errors.js';
import { Limit, configureTimer } from './limit.js';
import { realTime } from './realtime.js';

/** For the member list, and for connections, which must not become idle. */
const refreshMs = 30_000;
const firstPassMs = 1000;
const discoveryTimeoutMs = 3000;

/** Passes come at random, so that clients do not all connect to a restarted node at once. */
const passIntervalMs = (): number => 500 + 4000 * Math.random();

/** The Transport, as Upkeep sees it. */
interface Sender {
  readonly budget: Budget;
  readonly connections: Connections;
  readonly endpoints: Endpoints;
  members(node: string, signal: AbortSignal): Promise<Map<string, string>>;
  ping(node: string, pool: { renewal: boolean }): Promise<boolean>;
}

/**
 * Upkeep prepares for a failure in the background: it learns the members, and stays connected to
 * them. Except for the first member list, its requests use only the budget's spare tokens.
 */
export class Upkeep {
  /** Set once the client holds, waits or watches. */
  stayConnected = false;
  readonly #transport: Sender;
  readonly #discovers: boolean;
  /** When to refresh the member list. It is undefined before the first attempt. */
  #discoverAt: number | undefined;
  /** Short while the address of a member is missing, because the cluster may be starting. */
  #discoveryIntervalMs = firstPassMs;
  #servingNode = '';
  readonly #connecting = new Set<string>();
  readonly #pingedAt = new Map<string, number>();

  constructor(transport: Sender, { fixedEndpoints }: { fixedEndpoints: boolean }) {
    this.#transport = transport;
    this.#discovers = !fixedEndpoints;
    if (this.#discovers || transport.connections.pooled) {
      Upkeep.#later(new WeakRef(this), firstPassMs);
    }
  }

  /** Notes that `node` has served a request. After a failover, the members may have changed. */
  served(node: string): void {
    if (this.#discovers && this.#discoverAt === undefined) {
      void this.#discover(node);
    } else if (node !== this.#servingNode) {
      this.#discoverAt = -Infinity;
    }
    this.#servingNode = node;
  }

  /**
   * Schedules a pass. A client has no close method, so the timer must keep neither the client nor
   * the process alive. That is why this method is static and takes a weak reference.
   */
  static #later(ref: WeakRef<Upkeep>, ms: number): void {
    const timer = realTime.setTimeout(() => {
      const upkeep = ref.deref();
      if (upkeep) {
        Upkeep.#later(ref, passIntervalMs());
        upkeep.#pass();
      }
    }, ms);
    configureTimer(timer, { keepAlive: false });
  }

  #pass(): void {
    const { budget, connections, endpoints } = this.#transport;
    if (this.#discovers && realTime.now() >= (this.#discoverAt ?? -Infinity)) {
      const paid = budget.takeSpare(1);
      if (paid) {
        void this.#discover(endpoints.current);
      }
    }
    // If lookups overlapped while DNS is down, the process could never exit.
    if (this.stayConnected && connections.pooled && connections.backgroundLookups === 0) {
      const nodes = endpoints.known.filter((url) => !this.#connecting.has(url));
      // Start anywhere, or a node that stays down could take the only token of every pass.
      const first = Math.floor(Math.random() * nodes.length);
      for (const node of [...nodes.slice(first), ...nodes.slice(0, first)]) {
        this.#connecting.add(node);
        void this.#connect(node).finally(() => this.#connecting.delete(node));
      }
    }
  }

  async #discover(node: string): Promise<void> {
    const { endpoints } = this.#transport;
    this.#discoverAt = realTime.now() + refreshMs;
    const limit = new Limit(discoveryTimeoutMs);
    try {
      const addresses = await this.#transport.members(node, limit.signal);
      endpoints.setMembers(addresses, node);
      if ([...addresses.values()].includes('')) {
        this.#discoverAt = realTime.now() + this.#discoveryIntervalMs;
        this.#discoveryIntervalMs = Math.min(refreshMs, 2 * this.#discoveryIntervalMs);
      }
    } catch (error) {
      if (isUnserved(error)) {
        this.#servingNode = ''; // so that the next success makes a refresh due
        endpoints.failed(node);
      }
    } finally {
      limit.end();
    }
  }

  /** Opens the missing connections to `node`, or keeps them from becoming idle. */
  async #connect(node: string): Promise<void> {
    const { budget, connections } = this.#transport;
    // A node that is down costs only the first ping.
    for (const pool of [{ renewal: true }, { renewal: false }]) {
      const name = `${node} ${pool.renewal}`;
      const wanted = connections.wanted(pool);
      const isIdle = realTime.now() - (this.#pingedAt.get(name) ?? -Infinity) >= refreshMs;
      if (!isIdle && connections.count(node, pool) >= wanted) {
        continue;
      }
      const paid = budget.takeSpare(wanted);
      if (!paid) {
        return;
      }
      // The pings are concurrent, so that each needs a connection.
      const pings = Array.from({ length: wanted }, () => this.#transport.ping(node, pool));
      const responded = await Promise.all(pings);
      if (responded.includes(false)) {
        return;
      }
      this.#pingedAt.set(name, realTime.now());
      budget.earnSpare();
    }
  }
}
