// The Transport calls `served` when a node has handled a request, and `failed` when it has not. A
// failure may mean that the members have changed, so the next node that responds is asked for them.

import type { Endpoints } from './endpoints.js';
import { isUnserved } from './errors.js';
import { Limit, configureTimer } from './limit.js';

const intervalMs = 30_000;
const minIntervalMs = 1000;
const timeoutMs = 3000;

/**
 * Discovery refreshes the member list: periodically, even in an idle client, and when a node serves
 * after a failure.
 */
export class Discovery {
  #refreshedAt = -Infinity;
  #outdated = true;
  #timer = Discovery.#later(new WeakRef(this), minIntervalMs);

  constructor(
    readonly endpoints: Endpoints,
    readonly read: (node: string, signal: AbortSignal) => Promise<Map<string, string>>,
  ) {}

  failed(): void {
    this.#outdated = true;
  }

  served(node: string): void {
    if (this.#outdated && performance.now() - this.#refreshedAt >= minIntervalMs) {
      void this.#refresh(node);
    }
  }

  /**
   * Schedules a refresh. A client has no close method, so the timer must keep neither the client
   * nor the process alive. That is why this method is static and takes a weak reference.
   */
  static #later(ref: WeakRef<Discovery>, ms: number): ReturnType<typeof setTimeout> {
    const timer = setTimeout(() => {
      const discovery = ref.deref();
      if (discovery) {
        void discovery.#refresh(discovery.endpoints.current);
      }
    }, ms);
    configureTimer(timer, { keepAlive: false });
    return timer;
  }

  async #refresh(node: string): Promise<void> {
    clearTimeout(this.#timer);
    this.#timer = Discovery.#later(new WeakRef(this), intervalMs);
    this.#refreshedAt = performance.now();
    this.#outdated = false;
    const limit = new Limit(timeoutMs);
    try {
      const members = await this.read(node, limit.signal);
      this.endpoints.setMembers(members, node);
    } catch (error) {
      if (isUnserved(error)) {
        this.#outdated = true;
        this.endpoints.failed(node);
      }
    } finally {
      limit.end();
    }
  }
}
