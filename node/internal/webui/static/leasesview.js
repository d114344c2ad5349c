// The leases view: a table with a row for each key, or for each prefix or owner.
import { bar, keyCell, nameCell, setBar, textCell } from './cells.js';
import { h, setText } from './dom.js';
import { choice, findField, found, prefixField } from './filters.js';
import { attributesText, count, counted } from './format.js';
import { MAX_LEASES } from './leaserows.js';
import { go, route } from './route.js';
import { Table } from './table.js';
import { isExpiring, leftCell } from './timeleft.js';

/** How long a new lease is highlighted. */
const NEW_MS = 2000;

/** The group of the keys that have no slash after the current prefix. */
const NO_SLASH = '(no slash)';

/** Returns key up to and including the first slash from index start on, or '' if there is none. */
const upToSlash = (key, start) => key.slice(0, key.indexOf('/', start) + 1);

/**
 * The ways to group leases, selected by the URL's "by" parameter. groupOf(row, prefix) returns the
 * group of a lease, and open(group) the URL parameters that list the group's leases.
 *
 * The "other" column counts the distinct values of otherOf(row): how many owners a prefix has, or
 * how many prefixes an owner has.
 */
const groupings = {
  prefixes: {
    title: 'Prefix',
    otherTitle: 'Owners',
    otherOf: (row) => row.owner,
    // The key up to the next slash after the current prefix: "a/b/c" under "a/" gives "a/b/".
    groupOf: (row, prefix) => upToSlash(row.key, prefix.length) || NO_SLASH,
    open: (group) => (group.id === NO_SLASH ? { by: '' } : { by: '', prefix: group.id }),
  },
  owners: {
    title: 'Owner',
    otherTitle: 'Prefixes',
    otherOf: (row) => upToSlash(row.key, 0),
    groupOf: (row) => row.owner,
    open: (group) => ({ by: '', find: `owner:${group.id}` }),
  },
};

/** Groups rows, largest first. share is relative to the largest group. */
function grouped(rows, grouping, leases, prefix) {
  const groups = new Map();
  for (const row of rows) {
    const id = grouping.groupOf(row, prefix);
    let group = groups.get(id);
    if (group === undefined) {
      group = { id, leases: 0, expiring: 0, others: new Set() };
      groups.set(id, group);
    }
    group.leases++;
    group.others.add(grouping.otherOf(row));
    if (isExpiring(leases, row)) group.expiring++;
  }
  const sorted = [...groups.values()].sort((a, b) => b.leases - a.leases || (a.id < b.id ? -1 : 1));
  for (const group of sorted) group.share = group.leases / sorted[0].leases;
  return sorted;
}

/**
 * The view. getLeases() returns the current Leases. The user's choices are in the route:
 * prefix and find filter the rows, `by` groups them, and `show` selects held, expiring or all keys.
 */
export class LeasesView {
  element;
  #getLeases;
  #table = null;
  #by = null;
  #tableContainer = h('div', { class: 'holder' });
  #status = h('p', { class: 'count' });
  #empty = h('div', { class: 'empty', hidden: true });
  #find = findField('Find a key, owner or attribute', {
    keydown: (event) => this.#handleSearchKey(event),
  });
  #prefix = prefixField();
  #bySwitch = choice(
    'Group by',
    'by',
    [
      ['', 'Keys'],
      ['prefixes', 'Prefixes'],
      ['owners', 'Owners'],
    ],
    (by) => go({ by }),
  );
  #showSwitch = choice(
    'Show',
    'show',
    [
      ['', 'Held'],
      ['soon', 'Expiring', 'Leases with an overdue renewal, and evicted leases'],
      ['all', 'All'],
    ],
    (show) => go({ show }),
  );

  constructor(getLeases) {
    this.#getLeases = getLeases;
    this.element = h(
      'section',
      { class: 'view leases', 'aria-label': 'Leases' },
      h(
        'div',
        { class: 'tools' },
        this.#find,
        this.#prefix,
        this.#bySwitch.element,
        this.#showSwitch.element,
        this.#status,
      ),
      this.#tableContainer,
    );
  }

  focus() {
    this.#find.focus();
    this.#find.select();
  }

  close() {
    this.#table?.close();
  }

  /** Redraws the countdowns. */
  tick() {
    this.#table?.draw();
  }

  /** Renders the leases for the current route. */
  update() {
    const { prefix, find, by, show, key } = route();
    if (this.#by !== by) this.#buildTable(by);
    if (this.#find.value !== find) this.#find.value = find;
    if (document.activeElement !== this.#prefix) this.#prefix.value = prefix;
    this.#bySwitch.set(by);
    this.#showSwitch.set(show);

    const leases = this.#getLeases();
    let rows = found(leases.visible(), find);
    if (show === 'soon') rows = rows.filter((row) => isExpiring(leases, row));
    this.#showCount(rows, leases);
    if (by in groupings) {
      rows = grouped(rows, groupings[by], leases, prefix);
    } else if (show === 'soon') {
      rows.sort((a, b) => leases.left(a) - leases.left(b));
    }
    this.#explainIfEmpty(rows, leases);
    this.#table.show(rows, key);
  }

  #buildTable(by) {
    this.#by = by;
    this.#table?.close();
    this.#table = by in groupings ? this.#groupTable(groupings[by]) : this.#keyTable();
    this.#tableContainer.replaceChildren(this.#table.element, this.#empty);
  }

  #keyTable() {
    return new Table({
      label: 'Leases',
      kind: 'by-key',
      open: (row) => go({ key: row.key }),
      mark: (row) => {
        if (row.endedAt !== undefined) return 'free';
        const isNew = performance.now() - row.grantedAt < NEW_MS;
        return `${isExpiring(this.#getLeases(), row) ? 'soon' : ''}${isNew ? ' new' : ''}`;
      },
      columns: [
        { name: 'key', title: 'Key', ...keyCell },
        { name: 'owner', title: 'Owner', ...nameCell((row) => row.owner) },
        { name: 'epoch', title: 'Epoch', ...textCell((row) => row.epoch) },
        { name: 'left', title: 'Time left', ...leftCell(this.#getLeases) },
        {
          name: 'attributes',
          title: 'Attributes',
          ...textCell((row) => attributesText(row.attributes)),
        },
      ],
    });
  }

  #groupTable(grouping) {
    return new Table({
      label: `Leases by ${grouping.title.toLowerCase()}`,
      kind: 'by-group',
      open: (group) => go(grouping.open(group)),
      columns: [
        { name: 'group', title: grouping.title, ...nameCell((group) => group.id) },
        { name: 'number', title: 'Leases', ...textCell((group) => count(group.leases)) },
        {
          name: 'share',
          title: 'Relative size',
          make: (cell) => cell.append(bar()),
          fill: (cell, group) => setBar(cell.firstChild, group.share),
        },
        {
          name: 'number others',
          title: grouping.otherTitle,
          ...textCell((group) => count(group.others.size)),
        },
        {
          name: 'number late',
          title: 'Expiring',
          ...textCell((group) => (group.expiring > 0 ? count(group.expiring) : '–')),
        },
      ],
    });
  }

  #showCount(rows, leases) {
    let text = leases.isListed
      ? counted(rows.length, 'lease')
      : `loading, ${counted(rows.length, 'lease')} so far`;
    if (leases.isFull) {
      text += `, the first ${count(MAX_LEASES)} only: filter by prefix`;
    } else if (leases.isLargeMode) {
      text += '; filter by prefix to see the time left';
    }
    setText(this.#status, text);
  }

  #explainIfEmpty(rows, leases) {
    this.#empty.hidden = rows.length > 0 || !leases.isListed;
    if (this.#empty.hidden) return;
    const { find, prefix, show } = route();
    const key = find || prefix;
    if (key === '' && show === 'soon') {
      this.#empty.replaceChildren(h('p', {}, 'No leases are about to expire.'));
    } else if (key === '') {
      this.#empty.replaceChildren(
        h('p', {}, 'No leases are held. To acquire one, run:'),
        h('pre', {}, 'leasenode acquire orders/7 --owner worker-1 --ttl 1m'),
      );
    } else {
      this.#empty.replaceChildren(
        h('p', {}, 'No matching leases.'),
        h(
          'p',
          {},
          h('button', { type: 'button', click: () => go({ key }) }, `Show details for key ${key}`),
        ),
      );
    }
  }

  #handleSearchKey(event) {
    if (event.key === 'ArrowDown') {
      this.#table.element.focus();
    } else if (event.key === 'Enter') {
      this.#submitSearch();
    } else {
      return;
    }
    event.preventDefault();
  }

  /** Opens the search text as a key if it is one, or if nothing matches. */
  #submitSearch() {
    const isKey = this.#getLeases().get(this.#find.value) !== undefined;
    const hasNoMatches = !this.#empty.hidden;
    if (isKey || hasNoMatches) {
      go({ key: this.#find.value });
    } else {
      this.#table.element.focus();
    }
  }
}
