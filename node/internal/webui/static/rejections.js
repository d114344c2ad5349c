// The rejections view: recently rejected calls.
import { get, Rejection } from './api.js';
import { h, setText } from './dom.js';
import { count, counted, timeOfDay } from './format.js';
import { findField, found, keyCell, nameCell } from './leasesview.js';
import { go, route } from './route.js';
import { Table } from './table.js';

/** The polling interval. Rejections cannot be watched. */
const READ_MS = 2000;

/** How many are shown. */
const MAX_REJECTIONS = 200;

const describe = (row) => `${row.op}: ${row.reason.toLowerCase().replace('_', ' ')}${row.count > 1 ? ` ×${count(row.count)}` : ''}`;

export class RejectionsView {
  element;
  #rows = [];
  #isLoaded = false; // the latest read succeeded
  #readAt = 0; // when to read next; Infinity during a read
  #find = findField('Find a key or owner');
  #count = h('p', { class: 'count' }, 'Loading…');
  #empty = h('div', { class: 'empty', hidden: true }, h('p', {}));
  #table = new Table({
    label: 'Rejected calls', kind: 'by-rejection', open: (row) => go({ key: row.key }),
    columns: [
      { name: 'time', title: 'Latest', fill: (cell, row) => setText(cell, timeOfDay(row.wall_time)) },
      { name: 'key', title: 'Key', ...keyCell },
      { name: 'owner', title: 'Requested by', ...nameCell((row) => row.owner) },
      { name: 'event', title: 'Rejection', fill: (cell, row) => setText(cell, describe(row)) },
      { name: 'via', title: 'Node', fill: (cell, row) => setText(cell, row.node) },
    ],
  });

  constructor() {
    this.element = h('section', { class: 'view', 'aria-label': 'Rejections' },
      h('div', { class: 'tools' }, this.#find, this.#count), h('div', { class: 'holder' }, this.#table.element, this.#empty));
  }

  focus() { this.#find.focus(); this.#find.select(); }

  close() { this.#table.close(); }

  tick() { if (performance.now() >= this.#readAt) this.#read(); }

  update() {
    const { find, key } = route();
    if (this.#find.value !== find) this.#find.value = find;
    const rows = found(this.#rows, find);
    setText(this.#empty.firstChild, `No ${find === '' ? 'recent' : 'matching'} rejections.`);
    this.#empty.hidden = rows.length > 0 || !this.#isLoaded;
    this.#table.show(rows, rows.find((row) => row.key === key)?.id ?? null);
  }

  async #read() {
    this.#readAt = Infinity;
    const { prefix } = route();
    try {
      const { rejections, missing } = await get('v1/rejections', { prefix, page_size: MAX_REJECTIONS });
      this.#rows = rejections.map((r) => ({ ...r, id: JSON.stringify([r.node, r.op, r.key, r.owner, r.reason]) }));
      this.#isLoaded = true;
      const scope = prefix === '' ? '' : ` under ${prefix}`;
      setText(this.#count, counted(rejections.length, 'recent rejection') + scope + (missing.length > 0 ? `; no response from ${missing.join(', ')}` : ''));
    } catch (error) {
      this.#isLoaded = false;
      setText(this.#count, `Refresh failed: ${error instanceof Rejection ? error.message : 'the node is not responding'}`);
    }
    this.#readAt = performance.now() + READ_MS;
    this.update();
  }
}
