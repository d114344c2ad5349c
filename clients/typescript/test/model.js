// A model of the cluster's HTTP API for model.test.js. It shares no code with the client, and
// follows docs/spec/session.pml. Times are milliseconds on the test's clock.

class Grant {
  session = undefined;
  /** It was evicted or released, so it cannot be renewed. */
  revoked = false;
  /** The end that it had when another client freed its key, which the holder cannot foresee. */
  grace = 0;

  constructor({ key, owner }, epoch, ownUntil) {
    Object.assign(this, { key, owner, epoch, ownUntil });
  }

  get end() {
    return Math.max(this.ownUntil, this.session?.until ?? 0);
  }

  detach() {
    this.ownUntil = this.end;
    this.session?.detached.push(this.key);
    this.session = undefined;
  }

  revoke(latestEnd) {
    this.detach();
    this.ownUntil = Math.min(this.ownUntil, latestEnd);
    this.revoked = true;
  }
}

export function rejection(reason, record) {
  return { error: { reason, message: 'model', metadata: {}, record, queue_position: 0 } };
}

export class Cluster {
  /** By epoch, as a string. Epochs are unique across keys. */
  grants = new Map();
  /** The grants whose renewals are rejected. */
  forbidden = new Set();
  #sessions = new Map();
  #latestByKey = new Map();
  #byRequestId = new Map();

  /** `fault()` says whether to do something rare, and `see` counts the interesting states. */
  constructor({ clock, fault, see, pageSize, firstEpoch }) {
    Object.assign(this, { clock, fault, see, pageSize, firstEpoch });
  }

  apply(path, body) {
    switch (path) {
      case 'acquire':
        return this.acquire(body);
      case 'renew':
        return flatten(this.#renew(body));
      case 'release':
        return flatten(this.#release(body));
      case 'renew-batch':
        return { results: body.renewals.map((item) => this.#renew(item)) };
      case 'release-batch':
        return { results: body.releases.map((item) => this.#release(item)) };
      case 'open-session':
        return this.#openSession(body);
      case 'renew-session':
        return this.#renewSession(body);
      default:
        throw new Error(`the model has no ${path}`);
    }
  }

  acquire(body) {
    const repeated = this.#byRequestId.get(body.request_id);
    if (repeated) {
      this.see('repeated acquire');
      return this.live(repeated) ? this.#record(repeated) : this.#lost(repeated);
    }
    const latest = this.#latestByKey.get(body.key);
    if (latest?.end > this.clock()) {
      return rejection('LEASE_HELD', this.#record(latest));
    }
    const epoch = String(this.firstEpoch + BigInt(this.grants.size));
    const grant = new Grant(body, epoch, this.#until(body.ttl_ms));
    this.grants.set(epoch, grant);
    this.#latestByKey.set(body.key, grant);
    this.#byRequestId.set(body.request_id, grant);
    return this.#record(grant);
  }

  live(grant) {
    return !grant.revoked && grant.end > this.clock();
  }

  /** Only the remaining time in a response is guaranteed, and not the requested TTL. */
  #until(ttlMs) {
    return this.clock() + (this.fault() ? ttlMs / 2 : ttlMs);
  }

  #record(grant) {
    return {
      key: grant.key,
      owner: grant.owner,
      epoch: grant.epoch,
      lease_until_ms: Math.floor(grant.end),
      remaining_ms: Math.max(0, Math.floor(grant.end - this.clock())),
      forgotten_at_epoch: '0',
      evicted: grant.revoked,
      attributes: {},
      session: grant.session?.id ?? '0',
      changed: true,
    };
  }

  #lost(grant) {
    return rejection('LEASE_LOST', this.#record(this.#latestByKey.get(grant.key)));
  }

  #renew(item) {
    const grant = this.grants.get(item.epoch);
    if (this.forbidden.has(grant)) {
      return rejection('FORBIDDEN');
    }
    if (this.fault()) {
      // A response for another grant.
      const other = { epoch: String(BigInt(grant.epoch) + 1n), remaining_ms: item.ttl_ms };
      return { lease: { ...this.#record(grant), ...other }, changed: true };
    }
    if (!this.live(grant)) {
      return this.#lost(grant);
    }
    grant.ownUntil = Math.max(grant.ownUntil, this.#until(item.ttl_ms));
    const session = this.#sessions.get(item.session);
    if (session?.until > this.clock() && session !== grant.session && !this.fault()) {
      grant.detach();
      grant.session = session;
    }
    return { lease: this.#record(grant), changed: true };
  }

  #release(item) {
    const grant = this.grants.get(item.epoch);
    grant.revoke(this.clock() + (item.keep_ms ?? 0));
    return { lease: this.#record(grant), changed: true };
  }

  #openSession({ owner, ttl_ms: ttlMs }) {
    const id = String(this.firstEpoch + BigInt(this.#sessions.size));
    this.#sessions.set(id, { id, owner, ttlMs, until: 0, detached: [], acknowledged: 0 });
    return this.#extend(this.#sessions.get(id));
  }

  #renewSession(body) {
    for (const item of body.releases ?? []) {
      this.see('carried release', this.live(this.grants.get(item.epoch)));
      this.#release(item);
    }
    const session = this.#sessions.get(body.session);
    if (session.until <= this.clock()) {
      this.see('expired session');
      return rejection('SESSION_LOST');
    }
    const acknowledged = Math.min(Number(body.acknowledged ?? 0), session.detached.length);
    session.acknowledged = Math.max(session.acknowledged, acknowledged);
    this.see('gap', session.acknowledged > acknowledged);
    if (this.fault()) {
      // One more lease leaves, perhaps while the holder is reading pages.
      [...this.grants.values()].find((grant) => grant.session === session)?.detach();
    }
    return this.#extend(session);
  }

  #extend(session) {
    session.until = Math.max(session.until, this.#until(session.ttlMs));
    const backlog = session.detached.slice(session.acknowledged);
    this.see('several pages', backlog.length > this.pageSize);
    return {
      session: session.id,
      owner: session.owner,
      identity: '',
      leases: '0',
      ttl_ms: session.ttlMs,
      until_ms: Math.floor(session.until),
      remaining_ms: Math.floor(session.until - this.clock()),
      detachments: String(session.detached.length),
      acknowledged: String(session.acknowledged),
      detached: backlog.slice(0, this.pageSize),
    };
  }
}

/** Turns the result of a batch's item into the response to a single request. */
function flatten(result) {
  return result.lease ?? result;
}
