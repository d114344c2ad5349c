// The table cells that the views share. make(cell) prepares an element once, and fill(cell, row)
// shows a row in it.
import { h, setText } from './dom.js';
import { hasDirection, oneLine } from './format.js';

/** The width of the end of a name that stays visible, in ASCII characters. */
const TAIL = 14;

/** The most that another character, such as an emoji, takes of that width. */
const WIDE = 2.5;

const characters = new Intl.Segmenter();

/**
 * Returns the end of a name that stays visible, and its width. It consists of whole characters, as
 * the user sees them. Text with a direction has none, because its parts cannot be laid out apart.
 */
function tailOf(name) {
  if (hasDirection(name)) return { tail: '', width: 0 };
  const segments = characters.segment(name);
  let start = name.length;
  let width = 0;
  while (start > 0) {
    const { segment, index } = segments.containing(start - 1);
    const next = width + (/^[ -~]$/.test(segment) ? 1 : WIDE);
    if (next > TAIL) break;
    [start, width] = [index, next];
  }
  return { tail: name.slice(start), width };
}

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
    const text = oneLine(name);
    const { tail, width } = tailOf(text);
    cell.title = name;
    cell.style.setProperty('--tail', `${width}ch`);
    cell.firstChild.dir = text.includes('\u2068') ? 'ltr' : 'auto'; // see isolated()
    setText(cell.firstChild, text.slice(0, text.length - tail.length));
    setText(cell.lastChild, tail);
  },
});

export const keyCell = nameCell((row) => row.key);

export const bar = () => h('span', { class: 'bar', 'aria-hidden': 'true' }, h('i'));

export const setBar = (element, share) => {
  element.firstChild.style.transform = `scaleX(${share.toFixed(2)})`;
};

export const textCell = (read) => ({
  fill: (cell, row) => setText(cell, oneLine(String(read(row)))),
});
