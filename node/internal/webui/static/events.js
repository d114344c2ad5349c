// The recent events, for the activity view. A "handoff" is a grant to another owner than the key's
// previous one.
import { Replay } from './replay.js';

/** The number of events retained. */
const MAX_EVENTS = 5000;

/** The events that end a lease. */
const ENDINGS = ['released', 'expired', 'evicted'];

/** The recent events: those since the page was opened, and earlier ones that lookBack has read. */
export class Events {
  list = []; // oldest first; #addOne describes the items
  caveat = 'loading'; // why list lacks the earlier events; '' once it has them
  #lastEnding = new Map(); // by key, how its latest lease ended: {kind, owner, until}
  #replay = null; // reads the events from before the page was opened

  /** Adds events, which must be in log order. */
  add(events) {
    for (const event of events) this.#addOne(event);

    // Exceeding the limit a little saves copying the list for every event.
    if (this.list.length > MAX_EVENTS * 1.2) this.list = this.list.slice(-MAX_EVENTS);
    // Limit memory. The next handoff of each key then cannot show how long the key had no owner.
    if (this.#lastEnding.size > MAX_EVENTS * 4) this.#lastEnding.clear();
  }

  /**
   * Adds one event, whose lease is in `record`. atMs is on the cluster clock.
   * `before` is the key's previous owner, if the page's copy of the leases had one.
   */
  #addOne({ event: kind, record, index, at_ms: atMs, wall_time: wallTime, before }) {
    const item = {
      id: `${index} ${kind} ${record.key}`,
      kind,
      isEvicted: record.evicted,
      key: record.key,
      owner: record.owner,
      epoch: record.epoch,
      atMs,
      wallTime,
      from: null, // the previous owner, if this event is a handoff
      how: '', // how that owner's lease ended
      gap: null, // how long the key had no owner
    };

    // For a handoff, prefer the event that ended the previous lease, which also says how and when.
    // The page may not have seen that event, and then knows only the previous owner.
    const ending = this.#lastEnding.get(record.key);
    if (kind === 'acquired') {
      if (ending !== undefined && ending.owner !== record.owner) {
        item.from = ending.owner;
        item.how = ending.kind;
        item.gap = atMs - ending.until;
      } else if (before !== undefined && before !== record.owner) {
        item.from = before;
      }
    }

    // Remember how the lease has ended. A release can be delayed, if the lease has a minimum hold
    // time. A second event then reports the real end. Ignore that, to show the lease as released.
    const followsRelease = ending?.kind === 'released' && ending.until === record.lease_until_ms;
    if (ENDINGS.includes(kind) && !followsRelease) {
      this.#lastEnding.set(record.key, {
        kind: record.evicted ? 'evicted' : kind, // also if it is then released, or expires
        owner: record.owner,
        until: record.lease_until_ms,
      });
    }
    if (kind !== 'renewed') this.list.push(item);
  }

  /**
   * Replaces the events with those before position, and then calls onDone. position is the point in
   * the cluster's log from which the page receives live events without a gap.
   */
  lookBack(position, prefix, onDone) {
    this.close();
    this.list = [];
    this.#lastEnding.clear();
    this.caveat = 'loading';
    this.#replay = new Replay({ position, prefix, maxEvents: MAX_EVENTS * 10 }, (events) => {
      this.addEarlier(events ?? []);
      this.caveat = events === null ? 'earlier events are unavailable' : '';
      onDone();
    });
  }

  /** Puts events in front of all that have been added. */
  addEarlier(events) {
    const earlier = new Events();
    earlier.add(events);
    this.list = [...earlier.list, ...this.list].slice(-MAX_EVENTS);
    // If both have an ending for a key, the newer one counts.
    this.#lastEnding = new Map([...earlier.#lastEnding, ...this.#lastEnding]);
  }

  close() {
    this.#replay?.close();
  }
}
