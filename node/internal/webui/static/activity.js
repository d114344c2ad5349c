// The activity view: handoffs between owners, and all other events.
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

/** The latest events of the watch, and those from before that the node still has. */
export class Events {
  list = [];
  #last = new Map(); // by key, the end of its latest lease
  #past = null; // the Watch that reads the events from before the page was opened

  /** Adds events, which must be in log order. */
  add(events) {
    for (const event of events) this.#addOne(event);

    // Exceeding the limit a little saves copying the list for every event.
    if (this.list.length > MAX_EVENTS * 1.2) this.list = this.list.slice(-MAX_EVENTS);
    if (this.#last.size > MAX_EVENTS * 4) this.#last.clear();
  }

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

    const end = this.#last.get(record.key);
    if (event === 'acquired') {
      if (end !== undefined && end.owner !== record.owner) {
        item.from = end.owner;
        item.how = end.event;
        item.gap = atMs - end.until;
      } else if (before !== undefined && before !== record.owner) {
        item.from = before;
      }
    }

    // A delayed release is followed by a second event when the lease really ends.
    const followsRelease = end?.event === 'released' && end.until === record.lease_until_ms;
    if (ENDINGS.includes(event) && !followsRelease) {
      this.#last.set(record.key, { event, owner: record.owner, until: record.lease_until_ms });
    }
    if (event !== 'renewed') this.list.push(item);
  }

  /** Reads the events before a position, from the node's memory, and calls onDone. */
  lookBack(position, prefix, onDone) {
    const [, cluster, index] = /^(.*):(\d+)$/.exec(position);
    const collected = [];
    const until = Number(index); // an index beyond 2^53 is some millennia away
    const start = Math.max(until - LOOK_BACK, 0);

    const finish = () => {
      this.#past.close();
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
        this.#past.close();
        // If the node no longer has such old events, retry once from its oldest.
        const oldest = error?.metadata?.oldest;
        if (error?.reason === 'COMPACTED' && oldest !== undefined && from === start) {
          const oldestIndex = Number(oldest.split(':').pop());
          this.#past = read(oldestIndex);
        }
      };
      return new Watch({ prefix }, { onMessage, onInterrupted }, `${cluster}:${from}`);
    };
    this.#past = read(start);
  }

  close() {
    this.#past?.close();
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
