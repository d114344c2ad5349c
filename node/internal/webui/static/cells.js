// The table cells that the views share. make(cell) prepares an element once, and fill(cell, row)
// shows a row in it.
import { h, replaceIfChanged, setText } from './dom.js';
import { hasDirection, isolated, oneLine, spelled } from './format.js';

/** The width of the end of a name that stays visible, in ASCII characters. */
const TAIL = 14;

/** The same for each of two names that share a cell. */
const SHORT_TAIL = 8;

/** The most that another character, such as an emoji, takes of that width. */
const WIDE = 2.5;

const characters = new Intl.Segmenter();

/**
 * Returns the end of a name that stays visible, and its width. It consists of whole characters, as
 * the user sees them. Text with a direction has none, because its parts cannot be laid out apart.
 */
function tailOf(name, maxWidth) {
  if (hasDirection(name)) return { tail: '', width: 0 };
  const segments = characters.segment(name);
  let start = name.length;
  let width = 0;
  while (start > 0) {
    const { segment, index } = segments.containing(start - 1);
    const next = width + (/^[ -~]$/.test(segment) ? 1 : WIDE);
    if (next > maxWidth) break;
    [start, width] = [index, next];
  }
  return { tail: name.slice(start), width };
}

/**
 * Keys and owners usually differ at the end, so a long name is shortened in the middle: it is split
 * into two spans, and CSS truncates only the first.
 */
function showName(start, text, tailWidth) {
  const { tail, width } = tailOf(text, tailWidth);
  start.style.setProperty('--tail', `${width}ch`);
  setText(start, text.slice(0, text.length - tail.length));
  setText(start.nextSibling, tail);
}

const nameSpans = () => [h('span', { class: 'start', dir: 'auto' }), h('span', {})];

/**
 * A cell for the name that read(row) returns. If readFormer(row) returns a name too, the cell shows
 * "former → name", and shortens each by itself.
 */
export const nameCell = (read, readFormer = () => null) => ({
  make: (cell) => cell.classList.add('name'),
  fill(cell, row) {
    const [former, name] = [readFormer(row), read(row)];
    const isPair = former !== null;
    const title = isPair ? `${isolated(former)} → ${isolated(name)}` : spelled(name);
    if (cell.title === title && cell.classList.contains('pair') === isPair) return;
    cell.title = title;
    cell.classList.toggle('pair', isPair);
    // Keep the spans if possible: replacing them would lose a click in progress.
    replaceIfChanged(cell, String(isPair), () => [
      isPair ? [nameSpans(), ' → '] : null,
      nameSpans(),
    ]);
    if (isPair) {
      showName(cell.children[0], spelled(former), SHORT_TAIL);
      showName(cell.children[2], spelled(name), SHORT_TAIL);
    } else {
      showName(cell.children[0], spelled(name), TAIL);
    }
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
