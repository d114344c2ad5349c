// The leases view: a table with a row for each key, or for each prefix or owner. This file also has
// the table cells and input fields that the other views share.
//
// The data is a Leases object (leases.js). Besides key, owner, epoch and attributes, its rows have:
//
//   until      When the lease expires, on the cluster clock, unless its session extends it.
//   ttl        The TTL in ms, or 0 if the page has seen neither its grant nor a renewal.
//   isRenewed  Whether its latest event was a renewal.
//   endedAt    undefined while the lease is held.
//
// leases.left(row) is the time left in ms, or null if it is unknown. A "cell" is the part of a
// table column that draws: make(cell) prepares the element once, and fill(cell, row) shows a row in
// it.
import { h, setText } from './dom.js';
import { count, counted, duration } from './format.js';
import { MAX_LEASES } from './leases.js';
import { adjust, go, route } from './route.js';
import { OVERDUE_SHARE } from './sessions.js';
import { Table } from './table.js';

/**
 * If the page has not seen a lease being renewed, it counts as expiring with this much time left.
 */
const SOON_MS = 3000;

/** How long a new lease is highlighted. */
const NEW_MS = 2000;

/** The session ID of a lease that has none. */
const NO_SESSION = '0';

/**
 * Whether a lease is running out, because it was evicted or its renewal is overdue. Holders renew
 * after a third of the TTL, so a renewal is overdue when less than half (OVERDUE_SHARE) is left.
 */
function isExpiring(leases, row) {
  const session = leases.sessionOf(row);
  // Sessions are polled, and this one may have been renewed since. So judge it by the time that it
  // had left at the poll (atMs), and not now.
  if (session !== undefined) {
    return Math.max(row.until, session.until) - session.atMs < session.ttl * OVERDUE_SHARE;
  }
  const left = leases.left(row);
  if (row.endedAt !== undefined || left === null) return false;
  const threshold = Math.max(row.ttl * OVERDUE_SHARE, row.isRenewed ? 0 : SOON_MS);
  return row.evicted || left < threshold;
}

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

const bar = () => h('span', { class: 'bar', 'aria-hidden': 'true' }, h('i'));

const setBar = (element, share) => {
  element.firstChild.style.transform = `scaleX(${share.toFixed(2)})`;
};

/**
 * A cell for the time left. While renewals arrive on time, it is steady and shows the TTL, so that only
 * the leases that are running out move.
 */
const leftCell = (leases) => ({
  make: (cell) => cell.append(bar(), h('span', {})),
  fill(cell, row) {
    const left = leases().left(row);
    const session = leases().sessionOf(row);
    const ttl = session?.ttl ?? row.ttl;
    const hasRenewals = row.session === NO_SESSION ? row.isRenewed : session !== undefined;
    const renewing = hasRenewals && row.endedAt === undefined && !isExpiring(leases(), row);

    // row.longest is the time that a full bar stands for. That is the TTL or, if the TTL is
    // unknown, the time that was left when the row was first drawn.
    row.longest = Math.max(row.longest ?? 1, ttl, left);
    cell.firstChild.hidden = left === null;
    setBar(cell.firstChild, renewing ? 1 : Math.max(left, 0) / row.longest);

    let text = left === null ? 'held' : duration(left);
    if (renewing) text = `renewing, TTL ${duration(ttl)}`;
    if (row.endedAt !== undefined) {
      text = 'free';
    } else if (row.evicted) {
      text = `evicted, ${text}`;
    }
    setText(cell.lastChild, text);
  },
});

export const textCell = (read) => ({ fill: (cell, row) => setText(cell, read(row)) });

const attributesText = (attributes) =>
  Object.entries(attributes)
    .map(([name, value]) => `${name}=${value}`)
    .join('  ');

/**
 * The groupings, by the route's "by" parameter. groupOf(row, prefix) returns the group of a lease, and
 * open(group) the route that lists a group. One column counts the distinct values of otherOf(row).
 */
const groupings = {
  prefixes: {
    title: 'Prefix',
    otherTitle: 'Owners',
    otherOf: (row) => row.owner,
    // The key up to the next slash after the current prefix: "a/b/c" under "a/" gives "a/b/".
    groupOf: (row, prefix) =>
      row.key.slice(0, row.key.indexOf('/', prefix.length) + 1) || '(no slash)',
    open: (group) => (group.id === '(no slash)' ? { by: '' } : { by: '', prefix: group.id }),
  },
  owners: {
    title: 'Owner',
    otherTitle: 'Prefixes',
    otherOf: (row) => row.key.slice(0, row.key.indexOf('/') + 1),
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
      group = { id, leases: 0, soon: 0, others: new Set() };
      groups.set(id, group);
    }
    group.leases++;
    group.others.add(grouping.otherOf(row));
    if (isExpiring(leases, row)) group.soon++;
  }
  const sorted = [...groups.values()].sort((a, b) => b.leases - a.leases || (a.id < b.id ? -1 : 1));
  for (const group of sorted) group.share = group.leases / sorted[0].leases;
  return sorted;
}

/** Filters rows by a search text. "owner:NAME" matches that owner exactly. */
export function found(rows, find) {
  if (find === '') return rows;
  if (find.startsWith('owner:')) {
    return rows.filter((row) => row.owner === find.slice('owner:'.length));
  }
  const wanted = find.toLowerCase();
  return rows.filter((row) => {
    // The text is cached in the row. `from` is the previous owner, in the rows of the activity
    // view.
    row.text ??=
      `${row.key}\n${row.owner}\n${row.from ?? ''}\n${attributesText(row.attributes ?? {})}`.toLowerCase();
    return row.text.includes(wanted);
  });
}

/** The search field of a view, which edits the route's "find" parameter. */
export function findField(label, attributes = {}) {
  const placeholder = matchMedia('(max-width: 900px)').matches ? 'Find' : label;
  return h('input', {
    type: 'search',
    id: 'find',
    placeholder,
    'aria-label': label,
    spellcheck: 'false',
    autocomplete: 'off',
    input: (event) => adjust({ find: event.target.value }),
    ...attributes,
  });
}

/** The field that edits the route's "prefix" parameter, which limits what the page reads. */
export function prefixField() {
  return h('input', {
    type: 'search',
    id: 'prefix',
    placeholder: 'Prefix',
    'aria-label': 'Key prefix',
    spellcheck: 'false',
    autocomplete: 'off',
    change: (event) => go({ prefix: event.target.value }),
  });
}

/**
 * A row of radio buttons. Each option is [value, text, tooltip]. Returns the element, and
 * set(value), which selects an option.
 */
export function choice(label, name, options, onChange) {
  const inputs = options.map(([value, text, title]) =>
    h(
      'label',
      { title },
      h('input', { type: 'radio', name, value, change: () => onChange(value) }),
      h('span', {}, text),
    ),
  );
  const element = h('fieldset', { class: 'choice-bar' }, h('legend', {}, label), inputs);
  const set = (value) => {
    for (const input of element.querySelectorAll('input')) input.checked = input.value === value;
  };
  return { element, set };
}

/**
 * The view. leases() returns the current Leases. The user's choices are parameters of the route:
 * prefix and find filter the rows, `by` groups them, and `show` selects held, expiring or all keys.
 */
export class LeasesView {
  element;
  #leases;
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

  constructor(leases) {
    this.#leases = leases;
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

    const leases = this.#leases();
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
        return `${isExpiring(this.#leases(), row) ? 'soon' : ''}${isNew ? ' new' : ''}`;
      },
      columns: [
        { name: 'key', title: 'Key', ...keyCell },
        { name: 'owner', title: 'Owner', ...nameCell((row) => row.owner) },
        { name: 'epoch', title: 'Epoch', ...textCell((row) => row.epoch) },
        { name: 'left', title: 'Time left', ...leftCell(this.#leases) },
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
          ...textCell((group) => (group.soon > 0 ? count(group.soon) : '–')),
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
    } else if (!leases.hasRenewals) {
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
    const isKey = this.#leases().get(this.#find.value) !== undefined;
    const hasNoMatches = !this.#empty.hidden;
    if (isKey || hasNoMatches) {
      go({ key: this.#find.value });
    } else {
      this.#table.element.focus();
    }
  }
}
