// The activity view, which lists recent events, such as grants and releases. A "handoff" is a grant
// to another owner than the key's previous one.
//
// app.js feeds Events from the page's watch, the stream of changes from the cluster. ActivityView
// shows them in a table.
import { h, setText } from './dom.js';
import { counted, span, timeOfDay } from './format.js';
import { choice, findField, found, keyCell, nameCell, textCell } from './leasesview.js';
import { go, route } from './route.js';
import { Table } from './table.js';
import { Watch } from './watch.js';

/** The number of events retained. */
const MAX_EVENTS = 5000;

/** How many log entries to read for events from before the page was opened. */
const LOOK_BACK = 20_000;

/** The events that end a lease. */
const ENDINGS = ['released', 'expired', 'evicted'];

/** The recent events: those since the page was opened, and earlier ones that lookBack has read. */
export class Events {
  list = []; // oldest first; #addOne describes the items
  #lastEnding = new Map(); // by key, how its latest lease ended: {event, owner, until}
  #pastWatch = null; // the Watch that reads the events from before the page was opened

  /** Adds events, which must be in log order. */
  add(events) {
    for (const event of events) this.#addOne(event);

    // Exceeding the limit a little saves copying the list for every event.
    if (this.list.length > MAX_EVENTS * 1.2) this.list = this.list.slice(-MAX_EVENTS);
    // This only limits memory. The next handoff of each key then lacks its gap.
    if (this.#lastEnding.size > MAX_EVENTS * 4) this.#lastEnding.clear();
  }

  /**
   * Adds one event, whose kind is in `event`, and whose lease is in `record`. atMs is on the
   * cluster clock. `before` is the key's previous owner, if the page's copy of the leases had one.
   */
  #addOne({ event, record, index, at_ms: atMs, wall_time: wallTime, before }) {
    const item = {
      id: `${index} ${event} ${record.key}`,
      event,
      key: record.key,
      owner: record.owner,
      epoch: record.epoch,
      atMs,
      wallTime,
      from: null, // the previous owner, if this event is a handoff
      how: '', // how that owner's lease ended
      gap: null, // how long the key had no owner
    };

    const ending = this.#lastEnding.get(record.key);
    if (event === 'acquired') {
      if (ending !== undefined && ending.owner !== record.owner) {
        item.from = ending.owner;
        item.how = ending.event;
        item.gap = atMs - ending.until;
      } else if (before !== undefined && before !== record.owner) {
        item.from = before;
      }
    }

    // A release can take effect later, if the lease has a minimum hold time. A second event then
    // reports the real end, but the lease should still be shown as released.
    const followsRelease = ending?.event === 'released' && ending.until === record.lease_until_ms;
    if (ENDINGS.includes(event) && !followsRelease) {
      this.#lastEnding.set(record.key, {
        event,
        owner: record.owner,
        until: record.lease_until_ms,
      });
    }
    if (event !== 'renewed') this.list.push(item);
  }

  /**
   * Adds the events from before the page's watch began, and calls onDone. position is where that
   * watch began, as "CLUSTER:LOG_INDEX". A second watch replays the earlier log entries, as far as
   * the node still has their events, and is closed when it has caught up (isCurrent).
   */
  lookBack(position, prefix, onDone) {
    const [, cluster, index] = /^(.*):(\d+)$/.exec(position);
    const collected = [];
    const until = Number(index); // log indexes stay far below 2^53, so this is exact
    const start = Math.max(until - LOOK_BACK, 0);

    // Puts the replayed events in front of those that the page's watch has added meanwhile.
    const finish = () => {
      this.#pastWatch.close();
      const recent = this.list;
      this.list = [];
      this.add(collected.filter((event) => Number(event.index) <= until));
      this.list = [...this.list, ...recent].slice(-MAX_EVENTS);
      onDone();
    };

    const read = (from) => {
      const onMessage = (message, isCurrent) => {
        collected.push(...message.events);
        if (isCurrent || collected.length > MAX_EVENTS * 10) finish();
      };
      const onInterrupted = (error) => {
        this.#pastWatch.close();
        // If the node no longer has such old events, retry once from its oldest.
        const oldest = error?.metadata?.oldest;
        if (error?.reason === 'COMPACTED' && oldest !== undefined && from === start) {
          const oldestIndex = Number(oldest.split(':').pop());
          this.#pastWatch = read(oldestIndex);
        }
      };
      return new Watch({ prefix }, { onMessage, onInterrupted }, `${cluster}:${from}`);
    };
    this.#pastWatch = read(start);
  }

  close() {
    this.#pastWatch?.close();
  }
}

/** The events that are shown under another name than in the API. */
const names = { acquired: 'granted', forgotten: 'state erased' };

const isHandoff = (event) => event.from !== null;

function eventText(event) {
  if (isHandoff(event)) return 'handed off';
  return names[event.event] ?? event.event;
}

const ownerText = (event) => (isHandoff(event) ? `${event.from} → ${event.owner}` : event.owner);

const gapText = (event) => (event.gap === null ? '' : `${span(event.gap)}, ${event.how}`);

/** The view. app.js calls update() when the events or the URL's parameters have changed. */
export class ActivityView {
  element;
  #events;
  #find = findField('Find a key or owner');
  #count = h('p', { class: 'count' });
  #empty = h('div', { class: 'empty', hidden: true }, h('p', {}));
  #switch = choice(
    'Show',
    'events',
    [
      ['', 'Handoffs'],
      ['all', 'All events'],
    ],
    (events) => go({ events }),
  );
  #table = new Table({
    label: 'Events',
    kind: 'by-event',
    open: (event) => go({ key: event.key }),
    mark: (event) => event.event,
    columns: [
      { name: 'time', title: 'Time', ...textCell((event) => timeOfDay(event.wallTime)) },
      { name: 'key', title: 'Key', ...keyCell },
      { name: 'event', title: 'Event', ...textCell(eventText) },
      { name: 'owner', title: 'Owner', ...nameCell(ownerText) },
      { name: 'epoch', title: 'Epoch', ...textCell((event) => event.epoch) },
      { name: 'how', title: 'Unowned for', ...textCell(gapText) },
    ],
  });

  /** events() returns the current Events. */
  constructor(events) {
    this.#events = events;
    this.element = h(
      'section',
      { class: 'view activity', 'aria-label': 'Activity' },
      h('div', { class: 'tools' }, this.#find, this.#switch.element, this.#count),
      h('div', { class: 'holder' }, this.#table.element, this.#empty),
    );
  }

  focus() {
    this.#find.focus();
    this.#find.select();
  }

  close() {
    this.#table.close();
  }

  tick() {}

  update() {
    const { events, find, key } = route();
    if (this.#find.value !== find) this.#find.value = find;
    this.#switch.set(events);

    const { list } = this.#events();
    const shown = events === 'all' ? list : list.filter(isHandoff);
    const rows = found(shown, find).toReversed();

    const noun = events === 'all' ? 'event' : 'handoff';
    const since = list.length > 0 ? `, since ${timeOfDay(list[0].wallTime)}` : '';
    setText(this.#count, counted(rows.length, noun) + since);
    setText(this.#empty.firstChild, find === '' ? `No recent ${noun}s.` : `No matching ${noun}s.`);
    this.#empty.hidden = rows.length > 0;

    const selected = rows.find((event) => event.key === key);
    this.#table.show(rows, selected?.id ?? null);
  }
}
