// The scroll position of the view. It belongs to the browser's history entry: showing an entry
// restores its position, and a new entry starts at the top.

/** The address of the entry that the view shows. The browser changes entries before the view does. */
let hash = null;

/** The element in which the view scrolls, or null until the view has been drawn for this entry. */
let scroller = null;

/** The position to restore, and how far the content has allowed that: {wanted, reached}, or null. */
let restoring = null;

let isNew = true;

/** Whether the entry had no position when it was shown. */
export const isNewEntry = () => isNew;

/** Begins to restore the position of the current entry. Call it before the view is drawn. */
export function enterEntry() {
  const scrollTop = history.state?.scrollTop;
  hash = location.hash;
  scroller = null;
  isNew = scrollTop === undefined;
  restoring = { wanted: scrollTop ?? 0, reached: null };
}

/**
 * A view calls this whenever it has laid out the element in which it scrolls. Content loads in
 * parts, so the element is moved until it has reached the position, or the user scrolls it.
 */
export function restorePosition(element) {
  scroller = element;
  if (restoring === null) return;
  const { wanted, reached } = restoring;
  const end = element.scrollHeight - element.clientHeight;
  // Content that shrinks also moves the element, but only to its end.
  const hasUserScrolled =
    reached !== null && Math.abs(element.scrollTop - Math.min(reached, end)) > 1;
  if (!hasUserScrolled) element.scrollTop = wanted;
  restoring = hasUserScrolled || wanted <= end ? null : { wanted, reached: element.scrollTop };
}

/**
 * Stores the position in the current entry. Call it periodically and before a navigation, but not
 * for each scroll event: browsers allow only about ten changes of the history per second.
 */
export function savePosition() {
  if (location.hash !== hash || scroller === null || restoring !== null) return;
  const { scrollTop, scrollHeight, clientHeight } = scroller;
  const canScroll = scrollHeight > clientHeight; // a list that is still empty has no position
  if (canScroll && scrollTop !== history.state?.scrollTop) {
    history.replaceState({ ...history.state, scrollTop }, '');
  }
}
