import { Rows } from './rows.js';

/** The maximum number of leases in memory. */
export const MAX_LEASES = 250_000;

/** The session ID of a lease that has none. The API sends 64-bit integers as strings. */
export const NO_SESSION = '0';

/** The endedAt of a lease that was already over when it was listed. */
const LONG_AGO = -Infinity;

/** The rows of leases, built from the API's records and events. */
export class LeaseRows extends Rows {
  get isFull() {
    return this.size >= MAX_LEASES;
  }

  /** Stores a record from a listing of the current leases. */
  putListed(record) {
    this.#put(record, fieldsOfRecord(record, this.get(record.key)));
  }

  /** Applies an event from a watch. "retired" means that the cluster has deleted the key. */
  applyEvent(event) {
    const { record } = event;
    if (event.event === 'retired') {
      this.delete(record.key);
    } else {
      this.#put(record, fieldsAfterEvent(event, this.get(record.key)));
    }
  }

  /** Marks a lease that had already ended when it was listed. */
  markListedAsOver(key) {
    const row = this.get(key);
    if (row !== undefined) row.endedAt = LONG_AGO;
  }

  /** Marks the leases that have expired by the end of a listing, because they get no event. */
  markExpired(nowMs) {
    for (const row of this.inOrder()) {
      // A lease with a session lasts as long as the session, whatever its own deadline says.
      if (row.session === NO_SESSION && row.until <= nowMs) row.endedAt ??= LONG_AGO;
    }
  }

  #put({ key, epoch }, fields) {
    // Epoch 0 means that the cluster has deleted the key's record.
    if (epoch === '0') {
      this.delete(key);
    } else if (!this.isFull || this.get(key) !== undefined) {
      this.set(key, fields);
    }
  }
}

/** Returns the fields of a row. old is the key's current row, if any. */
function fieldsOfRecord(record, old) {
  // The record of a renewal omits the attributes.
  const omitsAttributes =
    old?.epoch === record.epoch && Object.keys(record.attributes).length === 0;
  return {
    owner: record.owner,
    epoch: record.epoch,
    until: record.lease_until_ms, // on the cluster clock
    evicted: record.evicted,
    session: record.session,
    attributes: omitsAttributes ? old.attributes : record.attributes,
    ttl: old?.ttl ?? 0, // 0 if unknown
    isReleased: old?.epoch === record.epoch && old.isReleased, // it can still keep the key taken
    isRenewed: false, // whether the latest event was a renewal
    isTtlLost: false, // whether the history cannot tell the TTL either

    // These times are on the browser's clock.
    seenAt: performance.now(),
    endedAt: undefined, // set once the lease is over
    grantedAt: old?.grantedAt,

    // The views compute these when they need them.
    longest: undefined, // the time that a full bar stands for, in the display of the time left
    text: undefined, // the text to search
  };
}

function fieldsAfterEvent({ event: kind, record, at_ms: atMs }, old) {
  const fields = fieldsOfRecord(record, old);
  const leftMs = record.lease_until_ms - atMs;
  if (kind === 'expired' || leftMs <= 0) fields.endedAt = performance.now();
  if (kind === 'released') fields.isReleased = true;
  if (kind === 'acquired') {
    fields.ttl = leftMs;
    fields.grantedAt = performance.now();
  } else if (kind === 'renewed') {
    fields.ttl = leftMs;
    fields.isRenewed = true;
    fields.text = old?.text;
  }
  return fields;
}
