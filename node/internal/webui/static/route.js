// The view state is in the URL fragment, so it survives a reload and can be shared.
import { signInNumber } from './api.js';
import { savePosition } from './position.js';

/**
 * Returns the view state. Missing parameters are ''.
 *
 *     view    the page, 'leases' by default
 *     prefix  restricts the keys
 *     find    the search text
 *     by      how leases are grouped
 *     show    which leases are listed: '' (held), 'soon' (expiring) or 'all'
 *     key     the key whose details are open
 *     events  which events the activity view lists
 */
export function route() {
  // The fragment is "#/VIEW?PARAMETERS". Split it at the first "?".
  const [path, search = ''] = location.hash.replace(/^#\/?/, '').split(/\?(.*)/s);
  const parameters = new URLSearchParams(search);
  const read = (name) => parameters.get(name) ?? '';
  return {
    view: path || 'leases',
    prefix: read('prefix'),
    find: read('find'),
    by: read('by'),
    show: read('show'),
    key: read('key'),
    events: read('events'),
  };
}

/** Returns the current fragment with changes applied. */
export function address(changes) {
  const { view, ...parameters } = { ...route(), ...changes };
  const set = Object.entries(parameters).filter(([, value]) => value !== '');
  if (set.length === 0) return `#/${view}`;
  return `#/${view}?${new URLSearchParams(set)}`;
}

/**
 * Marks the current history entry with the current sign-in. An entry of an earlier one loses its
 * names, because a click may have copied them from data that the user may no longer read.
 */
export function claimEntry() {
  const signIn = signInNumber();
  const former = history.state?.signIn;
  if (former === undefined) {
    history.replaceState({ ...history.state, signIn }, '');
  } else if (former !== signIn) {
    history.replaceState({ signIn }, '', address({ prefix: '', find: '', key: '' }));
  }
}

/** Navigates to address(changes), adding a history entry. */
export function go(changes) {
  savePosition();
  location.hash = address(changes);
}

/** Opens the details of a key, or closes them if key is ''. The list stays where it is. */
export function select(key) {
  savePosition();
  const { state } = history;
  location.hash = address({ key });
  history.replaceState(state, '');
}

/** Like go, but replaces the history entry. Use it while the user types. */
export function adjust(changes) {
  history.replaceState({ signIn: signInNumber() }, '', address(changes));
  dispatchEvent(new HashChangeEvent('hashchange'));
}
