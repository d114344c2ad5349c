import type { Budget } from './budget.js';
import type { Connections } from './connections.js';
import type { Endpoints } from './endpoints.js';
import { isUnserved } from './errors.js';
import type { Identity } from './identity.js';
import { idleClients, type IdleClient, type Survey } from './idle.js';
import { configureTimer, timeoutSignal } from './limit.js';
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
  readonly identity: Identity;
  members(node: string, signal: AbortSignal): Promise<Map<string, string>>;
  ping(node: string, pool: { renewal: boolean }): Promise<boolean>;
}

export interface UpkeepOptions {
  fixedEndpoints: boolean;
  /** See {@link IdleClient.access}. */
  access: readonly unknown[];
}

/**
 * Upkeep prepares for a failure in the background: it learns the members, and stays connected to
 * them. Except for the first member list, its passes use only the budget's spare tokens.
 *
 * A client has no close method, so only its use schedules a pass, and a pass never schedules
 * another. A client that has finished therefore makes one last pass, and then has no timer. It
 * may only be idle, so from then on `idleClients` keeps its member list current.
 */
export class Upkeep implements IdleClient {
  /** Set once the client holds, waits or watches. */
  stayConnected = false;
  surveyFailedAt = 0;
  readonly access: readonly unknown[];
  readonly endpointsName: string;
  readonly #transport: Sender;
  readonly #discovers: boolean;
  /** When to refresh the member list. It is undefined before the first attempt. */
  #discoverAt: number | undefined;
  /** Short while the address of a member is missing, because the cluster may be starting. */
  #discoveryIntervalMs = firstPassMs;
  #servingNode = '';
  #passScheduled = false;
  /** Whether a holder has had a lease since the last pass. */
  #holds = false;

  constructor(transport: Sender, { fixedEndpoints, access }: UpkeepOptions) {
    this.#transport = transport;
    this.#discovers = !fixedEndpoints;
    this.access = access;
    this.endpointsName = transport.endpoints.configured.toSorted().join();
    this.#schedulePass(() => firstPassMs);
    if (this.#discovers) {
      idleClients.add(this);
    }
  }

  get clusterId(): string {
    return this.#transport.identity.id;
  }

  get needsSurvey(): boolean {
    // If lookups overlapped while DNS is down, the process could never exit.
    const isIdle = !this.#passScheduled && this.#transport.connections.backgroundLookups === 0;
    return isIdle && this.#discoveryIsDue;
  }

  get #discoveryIsDue(): boolean {
    return realTime.now() >= (this.#discoverAt ?? -Infinity);
  }

  /** Notes that the application has caused a request, or received a message. */
  used(): void {
    this.#schedulePass(passIntervalMs);
  }

  /** Notes that a holder has a lease. That is use too, however rare its renewals are. */
  holding(): void {
    this.#holds = true;
    this.used();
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

  #schedulePass(delayMs: () => number): void {
    const hasWork = this.#discovers || this.#transport.connections.pooled;
    if (hasWork && !this.#passScheduled) {
      this.#passScheduled = true;
      const timer = realTime.setTimeout(() => {
        this.#pass();
        this.#passScheduled = false;
        this.#holds = false;
      }, delayMs());
      configureTimer(timer, { keepAlive: false });
    }
  }

  #pass(): void {
    const { budget, connections, endpoints } = this.#transport;
    if (this.#discovers && this.#discoveryIsDue) {
      const paid = budget.takeSpare(1);
      if (paid) {
        void this.#discover(endpoints.current);
      }
    }
    // If lookups overlapped while DNS is down, the process could never exit.
    if (this.stayConnected && connections.pooled && connections.backgroundLookups === 0) {
      const nodes = endpoints.known.filter((url) => URL.canParse(url)); // a member's may be invalid
      // Start anywhere, or a node that stays down could take the only token of every pass.
      const first = Math.floor(Math.random() * nodes.length);
      for (const node of [...nodes.slice(first), ...nodes.slice(0, first)]) {
        void this.#connect(node, { holds: this.#holds });
      }
    }
  }

  async #discover(node: string): Promise<void> {
    this.#discoverAt = realTime.now() + refreshMs;
    this.#apply(await this.#askForMembers([node]));
  }

  /** Asks one node after another for the members. No call shows an idle client which ones work. */
  survey(): Promise<Survey> {
    const { byPreference, known } = this.#transport.endpoints;
    return this.#askForMembers([...new Set([...byPreference, ...known])]);
  }

  /** Takes the outcome of a survey, which may be that of another client. */
  learn(survey: Survey): void {
    // A client in use has fresher evidence of its own.
    if (!this.#passScheduled) {
      this.#discoverAt = realTime.now() + refreshMs;
      this.#apply(survey);
    }
  }

  async #askForMembers(nodes: readonly string[]): Promise<Survey> {
    const survey: Survey = { failed: [] };
    for (const node of nodes) {
      try {
        survey.found = { addresses: await this.#members(node), source: node };
        break;
      } catch (error) {
        if (!isUnserved(error)) {
          break;
        }
        survey.failed.push(node);
      }
    }
    this.surveyFailedAt = survey.found ? 0 : realTime.now();
    return survey;
  }

  /** Repeats the request if its rejection has moved the client to a restored cluster. */
  async #members(node: string): Promise<Map<string, string>> {
    const { clusterId } = this;
    const ask = () => this.#transport.members(node, timeoutSignal(discoveryTimeoutMs));
    try {
      return await ask();
    } catch (error) {
      if (clusterId === '' || clusterId === this.clusterId) {
        throw error;
      }
      return ask();
    }
  }

  #apply({ failed, found }: Survey): void {
    const { endpoints } = this.#transport;
    for (const node of failed) {
      this.#servingNode = ''; // so that the next success makes a refresh due
      endpoints.failed(node);
    }
    if (found) {
      endpoints.setMembers(found.addresses, found.source);
      if ([...found.addresses.values()].includes('')) {
        this.#discoverAt = realTime.now() + this.#discoveryIntervalMs;
        this.#discoveryIntervalMs = Math.min(refreshMs, 2 * this.#discoveryIntervalMs);
      }
    }
  }

  /** Opens the missing connections to `node`, or keeps them from becoming idle. */
  async #connect(node: string, { holds }: { holds: boolean }): Promise<void> {
    const { budget, connections } = this.#transport;
    // A node that is down costs only the first ping.
    for (const renewal of [true, false]) {
      const pool = connections.pool(node, { renewal });
      const wanted = connections.wanted(node, { renewal, holds });
      if (pool.pinging) {
        return;
      }
      const isIdle = realTime.now() - pool.pingedAt >= refreshMs;
      if (!isIdle && connections.count(node, { renewal }) >= wanted) {
        continue;
      }
      const paid = budget.takeSpare(wanted);
      if (!paid) {
        return;
      }
      pool.pinging = true;
      // The pings are concurrent, so that each needs a connection.
      const pings = Array.from({ length: wanted }, () => this.#transport.ping(node, { renewal }));
      const responded = await Promise.all(pings);
      pool.pinging = false;
      if (responded.includes(false)) {
        return;
      }
      pool.pingedAt = realTime.now();
      budget.earnSpare();
    }
  }
}
