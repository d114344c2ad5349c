// The sessions view: one row for each holder.
import { nameCell, textCell } from './cells.js';
import { h, setText } from './dom.js';
import { findField, found } from './filters.js';
import { count, counted, duration, spelled } from './format.js';
import { go, route } from './route.js';
import { OVERDUE_SHARE } from './sessions.js';
import { Table } from './table.js';

/** The time in ms that a session had left when it was polled. */
const left = (session) => session.until - session.atMs;

/** Whether so little of the TTL is left that the holder should have renewed already. */
const isExpiring = (session) => left(session) < session.ttl * OVERDUE_SHARE;

function leftText(session) {
  return isExpiring(session) ? duration(left(session)) : `renewing, TTL ${duration(session.ttl)}`;
}

const searchText = ({ id, owner, identity }, form) => [id, owner, identity].map(form).join('\n');

/** The view. sessions() returns the current Sessions. */
export class SessionsView {
  element;
  #sessions;
  #find = findField('Find a session, owner or identity');
  #count = h('p', { class: 'count' });
  #empty = h('div', { class: 'empty', hidden: true }, h('p', {}));
  #table = new Table({
    label: 'Sessions',
    kind: 'by-session',
    open: (row) => go({ view: 'leases', find: `owner:${row.owner}` }),
    mark: (row) => (isExpiring(row) ? 'soon' : ''),
    columns: [
      { name: 'key', title: 'Session', ...textCell((row) => row.id) },
      { name: 'owner', title: 'Owner', ...nameCell((row) => row.owner) },
      { name: 'number', title: 'Leases', ...textCell((row) => count(row.leases)) },
      { name: 'left', title: 'Time left', ...textCell(leftText) },
      { name: 'identity', title: 'Identity', ...textCell((row) => spelled(row.identity) || '–') },
    ],
  });

  constructor(sessions) {
    this.#sessions = sessions;
    this.element = h(
      'section',
      { class: 'view', 'aria-label': 'Sessions' },
      h('div', { class: 'tools' }, this.#find, this.#count),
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

  /** Reading the sessions is what makes them poll, so every tick is a full update. */
  tick() {
    this.update();
  }

  update() {
    const { find } = route();
    if (this.#find.value !== find) this.#find.value = find;
    const sessions = this.#sessions();
    const rows = found(sessions.all(), find, searchText);

    const isLoaded = sessions.polledAt > -Infinity; // a poll has succeeded
    if (sessions.error !== null) {
      setText(this.#count, `Cannot list sessions: ${sessions.error.message}`);
    } else {
      setText(this.#count, isLoaded ? counted(rows.length, 'session') : 'Loading…');
    }
    setText(
      this.#empty.firstChild,
      find === ''
        ? 'No sessions. A holder opens one to renew its leases automatically.'
        : 'No matching sessions.',
    );
    this.#empty.hidden = rows.length > 0 || !isLoaded;
    this.#table.show(rows, null);
  }
}
