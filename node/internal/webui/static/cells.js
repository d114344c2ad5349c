// The table cells that the views share. make(cell) prepares an element once, and fill(cell, row)
// shows a row in it.
import { h, setText } from './dom.js';

/** The most characters at the end of a name that stay visible. */
const TAIL = 14;

/**
 * A cell for the name that read(row) returns. Keys and owners usually differ at the end, so a long
 * name is shortened in the middle: it is split into two spans, and CSS truncates only the first.
 */
export const nameCell = (read) => ({
  make(cell) {
    cell.classList.add('name');
    cell.append(h('span', {}), h('span', {}));
  },
  fill(cell, row) {
    const name = read(row);
    if (cell.title === name) return;
    const tail = [...name].slice(-TAIL).join('');
    cell.title = name;
    cell.style.setProperty('--tail', `${tail.length}ch`);
    setText(cell.firstChild, name.slice(0, name.length - tail.length));
    setText(cell.lastChild, tail);
  },
});

export const keyCell = nameCell((row) => row.key);

export const bar = () => h('span', { class: 'bar', 'aria-hidden': 'true' }, h('i'));

export const setBar = (element, share) => {
  element.firstChild.style.transform = `scaleX(${share.toFixed(2)})`;
};

export const textCell = (read) => ({ fill: (cell, row) => setText(cell, read(row)) });
