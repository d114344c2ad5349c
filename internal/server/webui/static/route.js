// What is shown is in the address, after the #: a reload shows it again, and one can send it to others.

/** What the address says: {view, prefix, find, by, show, key, events}; what it does not say is ''. */
export function route() {
  const [path, search = ''] = location.hash.replace(/^#\/?/, '').split(/\?(.*)/s);
  const parameters = new URLSearchParams(search);
  const read = (name) => parameters.get(name) ?? '';
  return { view: path || 'leases', prefix: read('prefix'), find: read('find'), by: read('by'), show: read('show'), key: read('key'), events: read('events') };
}

/** The address of the present one with changes. */
export function address(changes) {
  const { view, ...parameters } = { ...route(), ...changes };
  const set = Object.entries(parameters).filter(([, value]) => value !== '');
  return `#/${view}${set.length > 0 ? `?${new URLSearchParams(set)}` : ''}`;
}

/** Goes to the present address with changes. "Back" comes back from there. */
export function go(changes) {
  location.hash = address(changes);
}

/** As go, but in place of the present address: for what changes with each letter. */
export function adjust(changes) {
  history.replaceState(null, '', address(changes));
  dispatchEvent(new HashChangeEvent('hashchange'));
}
