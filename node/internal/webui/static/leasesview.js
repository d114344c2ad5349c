// The leases view: a table with a row for each key, or for each prefix or owner.
import { get } from './api.js';
import { bar, keyCell, nameCell, setBar, textCell } from './cells.js';
import { h, replaceIfChanged, setText } from './dom.js';
import { choice, findField, found, keysNamedBy, prefixField } from './filters.js';
import { attributesText, count, counted, isolated } from './format.js';
import { MAX_LEASES } from './leaserows.js';
import { Polled } from './polled.js';
import { go, route, select } from './route.js';
import { Table } from './table.js';
import { isExpiring, isUnchecked, leftCell } from './timeleft.js';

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
  __proto__: null, // or "constructor" would be one
  prefixes: {
    title: 'Prefix',
    hasFreeKeys: true, // a prefix is listed even if none of its keys is held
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

const isHeld = (row) => row.endedAt === undefined;

/** Returns the key that a search text names, whether it is held or free, or '' if there is none. */
async function keyNamed(find, prefix) {
  const underPrefix = keysNamedBy(find.trim()).map((key) => prefix + key);
  for (const key of new Set([...keysNamedBy(find), ...underPrefix])) {
    if (key === '') continue;
    // Text that is too long for a key, or outside the user's permissions, is rejected.
    const lease = await get('v1/lease', { key }).catch((error) => {
      if (!error.isFinal) throw error;
      return null;
    });
    if (lease !== null && lease.epoch !== '0') return key;
  }
  return '';
}

/** Groups rows, largest first. Free keys are not counted. share is relative to the largest group. */
function grouped(rows, grouping, leases, prefix) {
  const groups = new Map();
  for (const row of rows) {
    if (!isHeld(row) && !grouping.hasFreeKeys) continue;
    const id = grouping.groupOf(row, prefix);
    let group = groups.get(id);
    if (group === undefined) {
      group = { id, leases: 0, expiring: 0, others: new Set() };
      groups.set(id, group);
    }
    if (!isHeld(row)) continue;
    group.leases++;
    group.others.add(grouping.otherOf(row));
    if (isExpiring(leases, row)) group.expiring++;
  }
  const sorted = [...groups.values()].sort((a, b) => b.leases - a.leases || (a.id < b.id ? -1 : 1));
  for (const group of sorted) group.share = group.leases / Math.max(sorted[0].leases, 1);
  return sorted;
}

/**
 * The view. getLeases() returns the current Leases. The user's choices are in the route:
 * prefix and find filter the rows, `by` groups them, and `show` selects held, expiring or all keys.
 */
export class LeasesView {
  element;
  #getLeases;
  #onChange;
  #table = null;
  #matches = []; // the leases that pass the filters
  #lookup = { search: '', key: null }; // key is the Polled result of keyNamed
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

  /** onChange() requests an update. */
  constructor(getLeases, onChange) {
    this.#onChange = onChange;
    this.#getLeases = getLeases;
    this.element = h(
      'section',
      { class: 'view leases', 'aria-label': 'Leases' },
      h(
        'div',
        { class: 'tools' },
        this.#find,
        this.#prefix.element,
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
    this.#prefix.set(prefix);
    this.#bySwitch.set(by);
    this.#showSwitch.set(show);

    const leases = this.#getLeases();
    let rows = found(leases.visible(), find);
    const showsExpiring = show === 'soon' || by in groupings;
    const unchecked = showsExpiring ? rows.filter((row) => isUnchecked(leases, row)).length : 0;
    if (show === 'soon') rows = rows.filter((row) => isExpiring(leases, row));
    this.#matches = rows;
    this.#showCount(rows, leases, unchecked);
    if (by in groupings) {
      rows = grouped(rows, groupings[by], leases, prefix);
    } else if (show === 'soon') {
      rows.sort((a, b) => leases.left(a) - leases.left(b));
    }
    this.#explainIfEmpty(rows, leases, unchecked);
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
      open: (row) => select(row.key),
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

  #showCount(rows, leases, unchecked) {
    const held = rows.filter(isHeld).length;
    let text = counted(held, 'lease');
    if (held < rows.length) text += `, ${counted(rows.length - held, 'free key')}`;
    if (!leases.isListed) text = `loading, ${text} so far`;
    if (unchecked > 0) text += `, ${count(unchecked)} not checked for expiry`;
    if (leases.isFull) {
      text += `, the first ${count(MAX_LEASES)} only: filter by prefix`;
    } else if (leases.isLargeMode) {
      text += '; filter by prefix to see the time left';
    }
    setText(this.#status, leases.isRejected ? 'Cannot list leases' : text);
  }

  #explainIfEmpty(rows, leases, unchecked) {
    this.#empty.hidden = rows.length > 0 || !leases.isListed;
    if (this.#empty.hidden) return;
    const { find, prefix, show } = route();
    const isFiltered = find.trim() !== '' || prefix !== '';
    const key = isFiltered ? this.#lookUp(find, prefix) : '';
    const signature = JSON.stringify([isFiltered, show, key, key === '' && unchecked > 0]);
    replaceIfChanged(this.#empty, signature, () => {
      if (key !== '') {
        const button = h(
          'button',
          { type: 'button', click: () => go({ key }) },
          `Show details for key ${isolated(key)}`,
        );
        return [h('p', {}, 'No matching leases.'), h('p', {}, button)];
      }
      if (unchecked > 0)
        return [h('p', {}, 'No leases are known to be expiring, but some are not checked.')];
      if (isFiltered) return [h('p', {}, 'No matching leases.')];
      if (show === 'soon') return [h('p', {}, 'No leases are about to expire.')];
      return [
        h('p', {}, 'No leases are held. To acquire one, run:'),
        h('pre', {}, 'leasenode acquire orders/7 --owner worker-1 --ttl 1m'),
      ];
    });
  }

  /** Returns the result of keyNamed, or '' until it is known. */
  #lookUp(find, prefix) {
    const search = JSON.stringify([find, prefix]);
    if (search !== this.#lookup.search) {
      this.#lookup = {
        search,
        key: new Polled(
          () => keyNamed(find, prefix),
          () => this.#onChange(),
        ),
      };
    }
    this.#lookup.key.poll();
    return this.#lookup.key.value ?? '';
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

  /** Opens the key that the search text names, or its only match. */
  async #submitSearch() {
    const { find, prefix } = route();
    const leases = this.#getLeases();
    let key = keysNamedBy(find).find((text) => leases.get(text) !== undefined) ?? '';
    if (key === '' && this.#matches.length === 1) key = this.#matches[0].key;
    if (key === '' && this.#matches.length === 0) {
      key = await keyNamed(find, prefix).catch(() => '');
    }
    if (!this.element.isConnected || route().find !== find) return; // the user has moved on
    if (key !== '') {
      go({ key });
    } else if (this.#matches.length > 0) {
      this.#table.element.focus();
    }
  }
}
