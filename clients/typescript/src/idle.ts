// An idle client may be needed again, as for a nightly job, so its member list must stay current.
// But a client has no close method, so it may also be one of thousands that have finished. The
// clients of a process therefore share one timer, which refers to them weakly, and one request
// refreshes the lists of all that use the same cluster.

import { configureTimer } from './limit.js';
import { realTime } from './realtime.js';

const checkIntervalMs = 5000;

/** What one client has found out about its cluster. */
export interface Survey {
  /** The nodes that did not serve it. */
  failed: string[];
  /** The members' addresses by ID, and the node that has reported them. */
  found?: { addresses: Map<string, string>; source: string };
}

/** A client's Upkeep, as this file sees it. */
export interface IdleClient {
  /** Empty until it is known. */
  readonly clusterId: string;
  /** Is equal for clients with the same configured endpoints. */
  readonly endpointsName: string;
  /** The options that decide whether a node serves it: its credentials and its `fetch`. */
  readonly access: readonly unknown[];
  /** Whether it is idle, and its member list is old. */
  readonly needsSurvey: boolean;
  /** When its own latest request for the members failed, or 0 if that was served. */
  readonly surveyFailedAt: number;
  survey(): Promise<Survey>;
  learn(survey: Survey): void;
}

type Ref = WeakRef<IdleClient>;

/** IdleClients refreshes member lists. It keeps neither a client nor the process alive. */
class IdleClients {
  readonly #clients = new Set<Ref>();
  /** The groups with a refresh in progress. One that is slow delays no other. */
  readonly #busy = new Set<string>();

  /** Follows `client` until it is garbage-collected. The timer ends with the last one. */
  add(client: IdleClient): void {
    if (this.#clients.size === 0) {
      this.#checkLater();
    }
    this.#clients.add(new WeakRef(client));
  }

  /** Forgets all clients, for tests that replace the timers. */
  clear(): void {
    this.#clients.clear();
    this.#busy.clear();
  }

  #checkLater(): void {
    const timer = realTime.setTimeout(() => this.#check(), checkIntervalMs);
    configureTimer(timer, { keepAlive: false });
  }

  #check(): void {
    for (const ref of this.#clients) {
      if (!ref.deref()) {
        this.#clients.delete(ref);
      }
    }
    if (this.#clients.size > 0) {
      this.#checkLater();
    }
    for (const [name, group] of Map.groupBy(this.#clients, groupName)) {
      if (!this.#busy.has(name)) {
        this.#busy.add(name);
        void refresh(group).finally(() => this.#busy.delete(name));
      }
    }
  }
}

export const idleClients = new IdleClients();

function groupName(ref: Ref): string {
  const client = ref.deref();
  return client ? `${client.clusterId} ${client.endpointsName}` : '';
}

/**
 * Refreshes clients that have the same endpoints and cluster ID, with one request at a time. Those
 * that the cluster has served ask first, so that revoked ones cannot delay them. The others take
 * turns.
 */
async function refresh(group: Ref[]): Promise<void> {
  const rank = (ref: Ref): number => ref.deref()?.surveyFailedAt ?? Infinity;
  const began = realTime.now();
  for (const ref of group.toSorted((a, b) => rank(a) - rank(b))) {
    if (realTime.now() - began >= checkIntervalMs) {
      return; // the next check starts again with the best, which may be due by now
    }
    const asker = ref.deref();
    if (asker?.needsSurvey) {
      const pinned = asker.clusterId !== '';
      const survey = await asker.survey();
      // A list is true for every client of that cluster. A failure may be due to the asker's
      // credentials, and without an ID, another `fetch` may lead to another cluster.
      const isForAll = pinned && survey.found !== undefined;
      for (const other of group.map((each) => each.deref())) {
        if (other && (isForAll || hasSameAccess(asker, other))) {
          other.learn(survey);
        }
      }
    }
  }
}

function hasSameAccess(a: IdleClient, b: IdleClient): boolean {
  return a.access.every((option, i) => option === b.access[i]);
}
