// A table that stays fast with 100,000 rows, because only the visible ones have elements.
//
// A "row" is an item of data, and a "line" is an element that shows one. All rows have the same
// height. The body is as tall as all rows together, so that the scroll bar is right, and a small
// pool of lines is moved to wherever the user has scrolled, and filled with the rows there.
import { h } from './dom.js';
import { isNewEntry, restorePosition } from './position.js';

/** Rows drawn above and below what is seen, so that scrolling does not show gaps. */
const MARGIN = 6;

/** The height of a row in pixels, if the style sheet does not set --row. */
const DEFAULT_ROW_HEIGHT = 32;

let tableCount = 0;

/** Returns a unique prefix for the IDs of a table's elements. */
function newTableName() {
  tableCount++;
  return `t${tableCount}`;
}

/**
 * A table of rows {id, ...}. A column is {name, title, make(cell), fill(cell, row)}: make
 * initializes a cell once, and fill renders a row into it. A click or Enter calls open(row).
 * mark(row) returns the CSS class of a row.
 */
export class Table {
  element;
  #columns;
  #open;
  #mark;
  #name = newTableName();
  #body = h('div', { role: 'rowgroup', class: 'rows' });
  #pool = []; // the lines, each {element, cells, row}, which are reused for the rows in view
  #rows = [];
  #activeId = null; // the row with the keyboard cursor
  #selectedId = null; // the row whose details are open
  #scrollToId = null; // a newly selected row, until it has loaded and been scrolled to
  #pressedRow = null; // the row under the pointer when its button went down
  #rowHeight = 0; // of a row, in pixels; 0 until it is measured
  #frame = 0;
  #resizes = new ResizeObserver(() => {
    this.#rowHeight = 0;
    this.draw();
  });

  constructor({ label, kind, columns, open, mark = () => '' }) {
    this.#columns = columns;
    this.#open = open;
    this.#mark = mark;
    const head = h(
      'div',
      { role: 'row', class: 'row head', 'aria-rowindex': 1 },
      columns.map((column) => h('div', { role: 'columnheader', class: column.name }, column.title)),
    );
    this.element = h(
      'div',
      {
        role: 'grid',
        class: `table ${kind}`,
        tabindex: 0,
        'aria-label': label,
        scroll: () => this.draw(),
        keydown: (event) => this.#handleKey(event),
        focus: () => this.draw(),
        blur: () => this.draw(),
      },
      h('div', { role: 'rowgroup', class: 'heads' }, head),
      this.#body,
    );
    this.#resizes.observe(this.element);
  }

  close() {
    this.#resizes.disconnect();
    cancelAnimationFrame(this.#frame);
  }

  /** Shows rows. selectedId is that of the row that is open, or null. */
  show(rows, selectedId) {
    this.#rows = rows;
    if (selectedId !== this.#selectedId) this.#scrollToId = selectedId;
    if (!isNewEntry()) this.#scrollToId = null; // the entry's own position comes first
    this.#selectedId = selectedId;
    this.draw();
  }

  /** Renders the visible rows in the next frame. */
  draw() {
    cancelAnimationFrame(this.#frame);
    this.#frame = requestAnimationFrame(() => this.#drawNow());
  }

  #drawNow() {
    this.#rowHeight ||=
      parseFloat(getComputedStyle(this.element).getPropertyValue('--row')) || DEFAULT_ROW_HEIGHT;
    const height = this.#rowHeight;
    this.element.setAttribute('aria-rowcount', this.#rows.length + 1);
    this.#body.hidden = this.#rows.length === 0;
    this.#body.style.height = `${this.#rows.length * height}px`;
    restorePosition(this.element);
    if (this.#scrollToId) this.#reveal();

    // Line i shows row first + i, up to but excluding row `end`. Missing lines are added, and spare
    // ones are hidden.
    const first = Math.max(Math.floor(this.element.scrollTop / height) - MARGIN, 0);
    const end = Math.min(
      Math.ceil((this.element.scrollTop + this.element.clientHeight) / height) + MARGIN,
      this.#rows.length,
    );
    let activeLineId = null;
    for (let i = 0; i < Math.max(end - first, this.#pool.length); i++) {
      if (i === this.#pool.length) this.#addLine();
      const line = this.#pool[i];
      line.element.hidden = first + i >= end;
      if (line.element.hidden) continue;
      this.#fill(line, first + i);
      if (line.row.id === this.#activeId) activeLineId = line.element.id;
    }

    if (activeLineId === null) {
      this.element.removeAttribute('aria-activedescendant');
    } else {
      this.element.setAttribute('aria-activedescendant', activeLineId);
    }
  }

  /** Scrolls the selected row to the middle, unless it is already in view. */
  #reveal() {
    const index = this.#rows.findIndex((row) => row.id === this.#scrollToId);
    if (index < 0) return;
    this.#scrollToId = null;
    const { scrollTop, clientHeight } = this.element;
    const top = index * this.#rowHeight;
    // The three rows allow for the header, the row itself, and some space below it.
    const isOutOfView = top < scrollTop || top > scrollTop + clientHeight - 3 * this.#rowHeight;
    if (isOutOfView) {
      const rowsAbove = Math.floor(clientHeight / this.#rowHeight / 2);
      this.element.scrollTop = top - rowsAbove * this.#rowHeight;
    }
  }

  #addLine() {
    const cells = this.#columns.map((column) => {
      const cell = h('div', { role: 'gridcell', class: column.name });
      column.make?.(cell);
      return cell;
    });
    const line = { cells, row: null };
    line.element = h(
      'div',
      {
        role: 'row',
        id: `${this.#name}-${this.#pool.length}`,
        // The line may show another row by the time that the button is released.
        pointerdown: () => (this.#pressedRow = line.row),
        click: (event) => this.#choose((event.detail > 0 && this.#pressedRow) || line.row),
      },
      cells,
    );
    this.#pool.push(line);
    this.#body.append(line.element);
  }

  #fill(line, index) {
    const row = this.#rows[index];
    line.row = row;
    const { element } = line;
    element.style.transform = `translateY(${index * this.#rowHeight}px)`;
    const isActive = row.id === this.#activeId && document.activeElement === this.element;
    const names = `row ${this.#mark(row)}${isActive ? ' active' : ''}`;
    if (element.className !== names) element.className = names;
    element.setAttribute('aria-rowindex', index + 2); // it counts from 1, and includes the header
    element.setAttribute('aria-selected', row.id === this.#selectedId);
    this.#columns.forEach((column, i) => column.fill(line.cells[i], row));
  }

  #choose(row) {
    if (String(getSelection()) !== '') return; // the user is selecting text
    this.#activeId = row.id;
    this.#open(row);
  }

  #handleKey(event) {
    const hasModifier = event.ctrlKey || event.metaKey || event.altKey;
    if (hasModifier || this.#rows.length === 0) return;

    // A page is the rows that fit, less one for the header and one of overlap.
    const page = Math.max(Math.floor(this.element.clientHeight / this.#rowHeight) - 2, 1);
    const steps = {
      ArrowDown: 1,
      j: 1,
      ArrowUp: -1,
      k: -1,
      PageDown: page,
      PageUp: -page,
      Home: -Infinity,
      End: Infinity,
    };
    const at = this.#rows.findIndex((row) => row.id === this.#activeId); // -1 if none is active
    if (event.key === 'Enter' && at >= 0) {
      this.#open(this.#rows[at]);
    } else if (event.key in steps) {
      const target = at + steps[event.key];
      this.#move(Math.min(Math.max(target, 0), this.#rows.length - 1));
    } else {
      return;
    }
    event.preventDefault();
  }

  /** Activates a row and scrolls it into view. */
  #move(index) {
    this.#activeId = this.#rows[index].id;
    const top = index * this.#rowHeight;
    // How far below scrollTop a row can begin, and still be fully visible under the header.
    const lowestOffset = this.element.clientHeight - this.#body.offsetTop - this.#rowHeight;
    if (top < this.element.scrollTop) {
      this.element.scrollTop = top;
    } else if (top > this.element.scrollTop + lowestOffset) {
      this.element.scrollTop = top - lowestOffset;
    }
    this.draw();
  }
}
