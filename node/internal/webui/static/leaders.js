// Who leads each service. The node decides that, with the code of "leasenode service status".
import { get } from './api.js';
import { Polled } from './polled.js';

/** The roles of replicas, which are items of replicasOf(). It calls onRead() after each request. */
export class Leaders {
  #services = new Map(); // by name, {signature, polled} for those that can have a leader
  #onRead;

  constructor(onRead) {
    this.#onRead = onRead;
  }

  /** Takes the current replicas. It forgets a leader as soon as the leases suggest a change. */
  update(replicas) {
    const before = this.#services;
    this.#services = new Map();
    for (const [service, peers] of Map.groupBy(replicas, (replica) => replica.service)) {
      if (!peers.some((peer) => peer.hasOneKey)) continue;
      const signature = JSON.stringify(peers.map(({ id, tenants }) => [id, tenants.length > 0]));
      const known = before.get(service);
      const polled =
        known?.signature === signature
          ? known.polled
          : new Polled(() => get('ui/leaders', { service }), this.#onRead);
      this.#services.set(service, { signature, polled });
    }
  }

  /** Why some roles are unknown, or ''. */
  get problem() {
    const failed = [...this.#services.values()].find(({ polled }) => polled.error !== null);
    return failed?.polled.error.message ?? '';
  }

  /** Returns a replica's role, or '' if it has none. Only calls of this method cause requests. */
  roleOf({ service, owner, state, hasOneKey }) {
    const { polled } = this.#services.get(service) ?? {};
    if (polled === undefined || state === 'gone') return '';
    polled.poll();
    if (polled.error !== null || polled.caveat !== '') return hasOneKey ? 'role unknown' : '';
    if (Object.hasOwn(polled.value, owner)) return 'leader';
    return hasOneKey ? 'standby' : '';
  }
}
