// The activity view: handoffs between owners, and all other events.
import { h, setText } from './dom.js';
import { counted, span, timeOfDay } from './format.js';
import { choice, findField, found, keyCell, nameCell } from './leasesview.js';
import { go, route } from './route.js';
import { Table } from './table.js';
import { Watch } from './watch.js';

/** The number of events retained. */
const MAX_EVENTS = 5000;

/** How many log entries to read for events from before the page was opened. */
const LOOK_BACK = 20_000;

const ends = { released: 'released', expired: 'expired', evicted: 'evicted' };

/** The latest events of the watch, and those from before that the node still has. */
export class Events {
  list = [];
  #last = new Map(); // by key, the end of its latest lease
  #past = null;

  /** Adds events, which must be in log order. */
  add(events) {
    for (const { event, record, index, at_ms: atMs, wall_time: wallTime, before } of events) {
      const end = this.#last.get(record.key);
      const item = { id: `${index} ${event} ${record.key}`, event, key: record.key, owner: record.owner, epoch: record.epoch, atMs, wallTime, from: null, how: '', gap: null };
      if (event === 'acquired' && end !== undefined && end.owner !== record.owner) Object.assign(item, { from: end.owner, how: ends[end.event], gap: atMs - end.until });
      else if (event === 'acquired' && before !== undefined && before !== record.owner) item.from = before;
      const followsRelease = end?.event === 'released' && end.until === record.lease_until_ms; // a delayed one
      if (event in ends && !followsRelease) this.#last.set(record.key, { event, owner: record.owner, until: record.lease_until_ms });
      if (event !== 'renewed') this.list.push(item);
    }
    if (this.list.length > MAX_EVENTS * 1.2) this.list = this.list.slice(-MAX_EVENTS);
    if (this.#last.size > MAX_EVENTS * 4) this.#last.clear();
  }

  /** Reads the events before a position, from the node's memory, and calls onDone. */
  lookBack(position, prefix, onDone) {
    const [, cluster, index] = /^(.*):(\d+)$/.exec(position);
    const collected = [];
    const until = Number(index); // an index beyond 2^53 is some millennia away
    const finish = () => {
      this.#past.close();
      const recent = this.list;
      this.list = [];
      this.add(collected.filter((event) => Number(event.index) <= until));
      this.list = [...this.list, ...recent].slice(-MAX_EVENTS);
      onDone();
    };
    const read = (from) => new Watch({ prefix }, {
      onMessage: (message, isCurrent) => {
        collected.push(...message.events);
        if (isCurrent || collected.length > MAX_EVENTS * 10) finish();
      },
      onInterrupted: (error) => {
        this.#past.close();
        const oldest = error?.metadata?.oldest;
        if (error?.reason === 'COMPACTED' && oldest !== undefined && from === Math.max(until - LOOK_BACK, 0)) this.#past = read(Number(oldest.split(':').pop()));
      },
    }, `${cluster}:${from}`);
    this.#past = read(Math.max(until - LOOK_BACK, 0));
  }

  close() { this.#past?.close(); }
}

const names = { acquired: 'granted', forgotten: 'state erased' };

export class ActivityView {
  element;
  #events;
  #find = findField('Find a key or owner');
  #count = h('p', { class: 'count' });
  #empty = h('div', { class: 'empty', hidden: true }, h('p', {}));
  #switch = choice('Show', 'events', [['', 'Handoffs'], ['all', 'All events']], (events) => go({ events }));
  #table = new Table({
    label: 'Events', kind: 'by-event', open: (event) => go({ key: event.key }),
    mark: (event) => event.event,
    columns: [
      { name: 'time', title: 'Time', fill: (cell, event) => setText(cell, timeOfDay(event.wallTime)) },
      { name: 'key', title: 'Key', ...keyCell },
      { name: 'event', title: 'Event', fill: (cell, event) => setText(cell, event.from === null ? names[event.event] ?? event.event : 'handed off') },
      { name: 'owner', title: 'Owner', ...nameCell((event) => (event.from === null ? event.owner : `${event.from} → ${event.owner}`)) },
      { name: 'epoch', title: 'Epoch', fill: (cell, event) => setText(cell, event.epoch) },
      { name: 'how', title: 'Unowned for', fill: (cell, event) => setText(cell, event.gap === null ? '' : `${span(event.gap)}, ${event.how}`) },
    ],
  });

  /** events() returns the current Events. */
  constructor(events) {
    this.#events = events;
    this.element = h('section', { class: 'view activity', 'aria-label': 'Activity' },
      h('div', { class: 'tools' }, this.#find, this.#switch.element, this.#count), h('div', { class: 'holder' }, this.#table.element, this.#empty));
  }

  focus() { this.#find.focus(); this.#find.select(); }

  close() { this.#table.close(); }

  tick() {}

  update() {
    const { events, find, key } = route();
    if (this.#find.value !== find) this.#find.value = find;
    this.#switch.set(events);
    const { list } = this.#events();
    const rows = found(events === 'all' ? list : list.filter((event) => event.from !== null), find).toReversed();
    const since = list.length > 0 ? `, since ${timeOfDay(list[0].wallTime)}` : '';
    setText(this.#count, counted(rows.length, events === 'all' ? 'event' : 'handoff') + since);
    setText(this.#empty.firstChild, `No ${find === '' ? 'recent' : 'matching'} ${events === 'all' ? 'events' : 'handoffs'}.`);
    this.#empty.hidden = rows.length > 0;
    this.#table.show(rows, rows.find((event) => event.key === key)?.id ?? null);
  }
}
