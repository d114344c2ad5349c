import type { Agent, HTTP } from './node.js';
import { realTime } from './realtime.js';

/** How long an idle connection is kept: less than a node's 2 min, and a common proxy's 60 s. */
const idleMs = 50_000;
/** The minimum time between replacements of a pool's connections. */
export const replaceIntervalMs = 5000;
/** A client that is in use repeats its claim sooner than this. */
const claimMs = 15_000;
/** Further holders connect on demand, so that a holder per job cannot fill a node's connections. */
const maxClaims = 8;

/**
 * The pools of the process, by name. Clients share them because they have no close method, so
 * each would otherwise leave its connections behind.
 */
export const pools = new Map<string, Pool>();

/** Returns the named pool. The name must have all that distinguishes its connections. */
export function sharedPool(name: string): Pool {
  let pool = pools.get(name);
  if (!pool) {
    for (const [otherName, other] of pools) {
      if (other.size === 0 && realTime.now() - other.usedAt >= idleMs) {
        pools.delete(otherName);
      }
    }
    pool = new Pool();
    pools.set(name, pool);
  }
  pool.usedAt = realTime.now();
  return pool;
}

/** Pool has interchangeable HTTP connections, and what their clients must agree on to keep them. */
export class Pool {
  usedAt = -Infinity;
  /** Whether a client is pinging the connections, and when one last succeeded. */
  pinging = false;
  pingedAt = -Infinity;
  #agent: Agent | undefined;
  #replacedAt = -Infinity;
  /** The latest claim of each client, oldest first. */
  readonly #claims = new Map<symbol, { connections: number; at: number }>();

  /** How many connections are open, whether idle or in use. */
  get size(): number {
    const { sockets, freeSockets } = this.#agent ?? {};
    return [sockets, freeSockets].flatMap((lists) => Object.values(lists ?? {}).flat()).length;
  }

  agent(http: HTTP, secureContext: object | undefined): Agent {
    this.#agent ??= new http.Agent({ secureContext, keepAlive: true, timeout: idleMs });
    return this.#agent;
  }

  /** Records how many connections `client` needs, and returns the sum for all clients. */
  claim(client: symbol, connections: number): number {
    const now = realTime.now();
    this.#claims.delete(client);
    if (connections > 0) {
      this.#claims.set(client, { connections, at: now });
    }
    let sum = 0;
    for (const [other, claim] of this.#claims) {
      if (this.#claims.size > maxClaims || now - claim.at >= claimMs) {
        this.#claims.delete(other);
      } else {
        sum += claim.connections;
      }
    }
    return sum;
  }

  /** Retires connections that seem dead, unless another client has just done so. */
  replace(now: number): void {
    if (now - this.#replacedAt >= replaceIntervalMs) {
      this.#replacedAt = now;
      this.retire();
    }
  }

  /** Closes the connections as soon as they are idle. Later requests get new ones. */
  retire(): void {
    if (this.#agent) {
      this.#agent.maxFreeSockets = 0;
      for (const socket of Object.values(this.#agent.freeSockets).flat()) {
        socket.destroy();
      }
      this.#agent = undefined;
    }
  }
}
