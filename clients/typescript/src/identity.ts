// Responses carry the cluster's ID and its Raft log index. The index never decreases in a healthy
// cluster, so one below what the client knew when it sent the request reveals a rollback. A restore
// from a backup creates a "successor" with a new ID, which is safe to follow.

import { RolledBackError, WrongClusterError } from './errors.js';

export const clusterIdHeader = 'leasenode-cluster-id';
const indexHeader = 'leasenode-index';

/** What a client knew about its cluster when it sent a request. */
export interface Expectation {
  readonly id: string;
  readonly index: bigint;
}

/**
 * Identity keeps a client on one cluster, the "pinned" one, and detects a rollback of that cluster
 * to older data. Another cluster or a rolled-back one could grant an epoch a second time. See
 * "Cluster identity" in docs/reference/write-a-client.md.
 */
export class Identity {
  #id: string;
  /** The highest log index that the pinned cluster has reported. */
  #index = 0n;
  #rolledBack = new AbortController();
  /** The IDs that were pinned earlier. The client never goes back to one. */
  readonly #replaced = new Set<string>();

  /** With an empty ID, the first response decides. */
  constructor(id: string) {
    this.#id = id;
  }

  get id(): string {
    return this.#id;
  }

  /**
   * Aborted with a RolledBackError at a rollback. Moving to a successor replaces an aborted signal.
   */
  get rolledBack(): AbortSignal {
    return this.#rolledBack.signal;
  }

  /**
   * What to pass to `observe` with the response. Read it before sending: a concurrent request can
   * raise the index meanwhile, and a valid response would then look like a rollback.
   */
  get expectation(): Expectation {
    return { id: this.#id, index: this.#index };
  }

  /**
   * Handles a node's rejection of the cluster ID that the client sent (`expected`). If the node's
   * own cluster (`actual`) is a successor of the pinned one, it becomes the pinned one. Returns
   * whether the node is in the pinned cluster afterward.
   */
  follow(rejection: WrongClusterError): boolean {
    const restoredFromPin = rejection.successor && rejection.expected === this.#id;
    if (restoredFromPin && !this.#replaced.has(rejection.actual)) {
      this.#replaced.add(this.#id);
      this.#id = rejection.actual;
      this.#index = 0n;
      if (this.rolledBack.aborted) {
        this.#rolledBack = new AbortController();
      }
    }
    return rejection.actual === this.#id;
  }

  /** Records the headers of a response. Returns an error if the response must be discarded. */
  observe(headers: Headers, sent: Expectation): WrongClusterError | RolledBackError | undefined {
    const id = headers.get(clusterIdHeader) ?? sent.id;
    this.#id ||= id;
    if (id !== '' && id !== this.#id) {
      return new WrongClusterError(this.#id, id);
    }

    const digits = headers.get(indexHeader) ?? '';
    if (/^\d+$/.test(digits)) {
      const index = BigInt(digits);
      if (index < sent.index) {
        this.#rolledBack.abort(new RolledBackError(id, sent.index, index));
      } else if (index > this.#index) {
        this.#index = index;
      }
    }
    return this.rolledBack.reason as RolledBackError | undefined;
  }
}
