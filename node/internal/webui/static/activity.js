// The activity view, which lists recent events, such as grants and releases. A "handoff" is a grant
// to another owner than the key's previous one.
import { keyCell, nameCell, textCell } from './cells.js';
import { h, setText } from './dom.js';
import { choice, findField, found, prefixField } from './filters.js';
import { counted, span, timeOfDay } from './format.js';
import { go, route, select } from './route.js';
import { Table } from './table.js';

/** The events that are shown under another name than in the API. */
const names = { acquired: 'granted', forgotten: 'state erased' };

// For a handoff, events.js sets event.from to the previous owner, event.how to how that owner's
// lease ended, and event.gap to the time in between, if it is known.
const isHandoff = (event) => event.from !== null;

function eventText(event) {
  if (isHandoff(event)) return 'handed off';
  if (event.isEvicted && ['released', 'expired'].includes(event.kind)) {
    return `evicted, ${event.kind}`;
  }
  return names[event.kind] ?? event.kind;
}

const ownerCell = nameCell(
  (event) => event.owner,
  (event) => event.from,
);

const gapText = (event) => (event.gap === null ? '' : `${span(event.gap)}, ${event.how}`);

/** The view. app.js calls update() when the events or the URL's parameters have changed. */
export class ActivityView {
  element;
  #getEvents;
  #getLeases;
  #find = findField('Find a key or owner');
  #prefix = prefixField();
  #count = h('p', { class: 'count' });
  #empty = h('div', { class: 'empty', hidden: true }, h('p', {}));
  #switch = choice(
    'Show',
    'events',
    [
      ['', 'Handoffs'],
      ['all', 'All events'],
    ],
    (filter) => go({ events: filter }),
  );
  #table = new Table({
    label: 'Events',
    kind: 'by-event',
    open: (event) => select(event.key),
    mark: (event) => event.kind,
    columns: [
      { name: 'time', title: 'Time', ...textCell((event) => timeOfDay(event.wallTime)) },
      { name: 'key', title: 'Key', ...keyCell },
      { name: 'event', title: 'Event', ...textCell(eventText) },
      { name: 'owner', title: 'Owner', ...ownerCell },
      { name: 'epoch', title: 'Epoch', ...textCell((event) => event.epoch) },
      { name: 'how', title: 'Unowned for', ...textCell(gapText) },
    ],
  });

  /** getEvents() returns the current Events, and getLeases() the Leases whose watch supplies them. */
  constructor(getEvents, getLeases) {
    this.#getLeases = getLeases;
    this.#getEvents = getEvents;
    this.element = h(
      'section',
      { class: 'view activity', 'aria-label': 'Activity' },
      h(
        'div',
        { class: 'tools' },
        this.#find,
        this.#prefix.element,
        this.#switch.element,
        this.#count,
      ),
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
    const { events: filter, find, prefix, key } = route();
    if (this.#find.value !== find) this.#find.value = find;
    this.#prefix.set(prefix);
    this.#switch.set(filter);

    const { list, caveat } = this.#getEvents();
    const shown = filter === 'all' ? list : list.filter(isHandoff);
    const rows = found(shown, find).toReversed();

    const noun = filter === 'all' ? 'event' : 'handoff';
    const since = list.length > 0 ? `, since ${timeOfDay(list[0].wallTime)}` : '';
    const summary = counted(rows.length, noun) + since + (caveat && `; ${caveat}`);
    setText(this.#count, this.#getLeases().isRejected ? 'Cannot list events' : summary);
    const isFiltered = find !== '' || prefix !== '';
    setText(this.#empty.firstChild, isFiltered ? `No matching ${noun}s.` : `No recent ${noun}s.`);
    this.#empty.hidden = rows.length > 0 || caveat !== '';

    const selected = rows.find((event) => event.key === key);
    this.#table.show(rows, selected?.id ?? null);
  }
}
