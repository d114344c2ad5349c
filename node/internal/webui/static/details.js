// The details panel of a key. It has three sources: a watch for the current lease, polling for the
// clients that wait for the key, and the key's history for its recent owners.
//
// The watch is a Leases object. It has the lease as a `row`, whose endedAt is set once the lease is
// over. Its clock.isStale means that the node has been silent for so long that the row may be
// outdated.
import { get, post } from './api.js';
import { confirmAction } from './dialog.js';
import { h, replaceIfChanged, setText } from './dom.js';
import { count, duration, isolated, span, spelled, timeOfDay } from './format.js';
import { Leases } from './leases.js';
import { Polled } from './polled.js';

/** The session ID of a lease that has none. */
const NO_SESSION = '0';

/** How an epoch ended, by the last operation in it. */
const endings = {
  release: 'released',
  evict: 'evicted',
  retire: 'retired',
  restore: 'restored from a backup',
};

/** Summarizes history entries, which are oldest first, into one item per epoch, newest first. */
export function epochsOf(entries) {
  const epochs = new Map();
  for (const entry of entries) {
    const summary = epochs.get(entry.epoch) ?? {
      epoch: entry.epoch,
      owner: entry.owner,
      since: '', // the wall-clock time of the grant, if the history still has it
      atMs: null, // the same on the cluster clock
      end: '', // one of the endings; '' if the lease is still held or has expired
      endMs: null, // when it was released
      evictedMs: null, // when it was evicted, which it may have outlasted
      by: '', // who has evicted or retired it
      isForgotten: false, // whether the key's state was marked as erased
    };
    epochs.set(entry.epoch, summary);

    if (entry.op === 'acquire') {
      summary.owner = entry.owner;
      summary.since = entry.wall_time;
      summary.atMs = entry.at_ms;
    } else if (entry.op === 'forget') {
      summary.isForgotten = true;
    } else if (entry.op === 'release' && summary.end === endings.evict) {
      summary.endMs ??= entry.at_ms; // the eviction remains the reason
    } else if (entry.op in endings) {
      summary.end = endings[entry.op];
      if (entry.op === 'release') summary.endMs ??= entry.at_ms;
      if (entry.op === 'evict') summary.evictedMs ??= entry.at_ms;
      summary.by = entry.by;
    }
  }
  return [...epochs.values()].reverse();
}

/** Returns the status of an item of epochsOf(). */
function statusOfEpoch({ end }, { isCurrent, isOver, isStale }) {
  if (isCurrent && end !== endings.evict) return isStale ? 'last known' : 'current';
  if (isOver && end === '') return 'expired'; // no operation has ended it
  return end;
}

/**
 * Says how long an epoch that is over was held. The history does not record when a lease expires.
 * The key's row has that for the latest epoch. For earlier ones, only a limit is known.
 */
function heldFor({ epoch, atMs, endMs, evictedMs, end }, next, row) {
  if (atMs === null || end === endings.restore) return '';
  if (endMs !== null) return span(endMs - atMs); // even if the key was kept beyond its release
  if (epoch === row?.epoch) return span(row.until - atMs);
  if (evictedMs !== null) return `at least ${span(evictedMs - atMs)}`;
  return next?.atMs ? `at most ${span(next.atMs - atMs)}` : '';
}

/** Whether the key has a lease that has not ended. row is undefined for an unknown key. */
const isHeld = (row) => row !== undefined && row.endedAt === undefined;

/** Evicts a lease. The node's message for one that has ended addresses its holder, so it is replaced. */
async function evictLease({ key, epoch, now }) {
  try {
    return await post('v1/evict', { key, epoch, now, by: 'web UI' });
  } catch (error) {
    if (error.reason === 'LEASE_LOST') {
      error.message = `Nothing was evicted, because the lease at epoch ${epoch} has already ended. Close this dialog to see who holds the key now.`;
    }
    throw error;
  }
}

const note = (text) => h('p', { class: 'note' }, text);

function renderWaiter({ position, owner, waited_ms: waitedMs, absent }) {
  let text = `for ${duration(waitedMs)}`;
  if (absent) text += ', not polling';
  return h(
    'li',
    { value: position },
    h('span', { class: 'owner', dir: 'auto' }, spelled(owner)),
    h('span', { class: 'note' }, text),
  );
}

/** Renders the table of recent owners from the texts of its cells. */
function renderEpochs(rows) {
  if (rows.length === 0) return note('No history.');
  const titles = ['Epoch', 'Owner', 'Acquired', 'Held for', 'Status'];
  const headings = titles.map((title) => h('th', { scope: 'col' }, title));
  const cell = (text) => h('td', {}, text);
  const body = rows.map((texts) => h('tr', {}, texts.map(cell)));
  return h(
    'table',
    { class: 'epochs' },
    h('thead', {}, h('tr', {}, headings)),
    h('tbody', {}, body),
  );
}

/** The panel. It has its own watch of the key, and calls close() when the user dismisses it. */
export class Details {
  element = h('div', { class: 'details' });
  #key;
  #leases;
  #history = new Polled(
    async () => epochsOf((await get('v1/history', { key: this.#key, page_size: 1000 })).entries),
    () => this.tick(),
  );
  #waiters = new Polled(
    () => get('v1/waiters', { key: this.#key }),
    () => this.tick(),
  );
  #isClosed = false;
  #wasInterrupted = false;
  #headline = h('div', { class: 'now' });
  #facts = h('dl', { class: 'facts' });
  #queueNote = h('span', { class: 'note' });
  #queue = h('div', {});
  #historyNote = h('span', { class: 'note' });
  #recentOwners = h('div', {});
  #actions = h('div', { class: 'buttons' });

  constructor(key, close) {
    this.#key = key;
    this.element.append(
      h(
        'div',
        { class: 'title' },
        h('h2', { tabindex: -1 }, spelled(key)),
        h(
          'button',
          {
            type: 'button',
            class: 'quiet',
            'aria-label': 'Close',
            title: 'Close (Esc)',
            click: close,
          },
          '×',
        ),
      ),
      this.#headline,
      this.#actions,
      this.#facts,
      h('h3', {}, 'Wait queue ', this.#queueNote),
      this.#queue,
      h('h3', {}, 'Recent owners ', this.#historyNote),
      this.#recentOwners,
    );
    this.#leases = new Leases(
      { key, withFree: true },
      {
        onEvents: (events) => {
          if (events.some(({ event }) => event !== 'renewed')) this.#readHistoryAndWaiters();
        },
        onChange: () => this.#onLeaseChange(),
      },
    );
    this.#readHistoryAndWaiters();
  }

  focus() {
    this.element.querySelector('h2').focus();
  }

  close() {
    this.#isClosed = true;
    this.#leases.close();
  }

  /**
   * Renders a change. A watch that resumes after an interruption may have skipped events, so the
   * history is then read again.
   */
  #onLeaseChange() {
    const isInterrupted = this.#leases.watchState.kind !== 'working';
    if (this.#wasInterrupted && !isInterrupted) this.#readHistoryAndWaiters();
    this.#wasInterrupted = isInterrupted;
    this.tick();
  }

  #readHistoryAndWaiters() {
    this.#waiters.refresh();
    this.#history.refresh();
  }

  /** Shows what is known now. */
  tick() {
    if (this.#isClosed) return;
    this.#waiters.poll();
    this.#history.poll();
    const row = this.#leases.get(this.#key);
    this.#showHeadline(row);
    this.#showFacts(row);
    this.#showQueue();
    this.#showRecentOwners(row);
  }

  #showHeadline(row) {
    const { clock } = this.#leases;
    this.#headline.classList.toggle('held', isHeld(row));
    this.#headline.classList.toggle('stale', clock.isStale);
    const { who, how } = this.#describeOwner(row);
    replaceIfChanged(this.#headline, `${who}\n${how}`, () => [
      h('strong', {}, who),
      h('span', {}, how),
    ]);

    const canEvict = isHeld(row) && !clock.isStale;
    replaceIfChanged(this.#actions, String(canEvict), () =>
      canEvict ? [h('button', { type: 'button', click: () => this.#evict() }, 'Evict…')] : [],
    );
  }

  /** Returns the panel's headline (who) and the text next to it (how). */
  #describeOwner(row) {
    const { clock, isListed, watchState } = this.#leases;
    const left = row === undefined ? 0 : this.#leases.left(row); // in ms; null if unknown
    if (!isListed) return { who: '…', how: watchState.error?.message ?? 'Loading…' };

    if (isHeld(row) && !clock.isStale && this.#isReleased(row)) {
      const rest = left === null ? '' : ` for another ${duration(left)}`;
      return {
        who: spelled(row.owner),
        how: `released the lease, but keeps the key taken${rest}.`,
      };
    }
    if (isHeld(row)) {
      let how = clock.isStale ? `held the lease ${duration(clock.age)} ago` : 'holds the lease';
      if (left !== null) how += `, with ${duration(left)} left`;
      if (row.evicted) how += '; evicted, so it cannot renew';
      return { who: spelled(row.owner), how: `${how}.` };
    }

    if (clock.isStale) return { who: 'Free', how: `As of ${duration(clock.age)} ago.` };
    if (row === undefined) return { who: 'Free', how: 'Never acquired, or retired.' };
    return { who: 'Free', how: `Last held by ${isolated(row.owner)}.` };
  }

  /** A listed record does not say whether it has been released with a delay, but the history does. */
  #isReleased({ epoch, isReleased }) {
    return isReleased || this.#history.value?.some((e) => e.epoch === epoch && e.endMs !== null);
  }

  #showFacts(row) {
    const facts = [];
    if (row !== undefined) {
      facts.push(['Epoch', row.epoch]);
      if (row.session !== NO_SESSION) facts.push(['Session', row.session]);
      facts.push(...Object.entries(row.attributes).map((pair) => pair.map(spelled)));
    }
    replaceIfChanged(this.#facts, JSON.stringify(facts), () =>
      facts.map(([name, value]) => [h('dt', {}, name), h('dd', {}, value)]),
    );
  }

  #showQueue() {
    setText(this.#queueNote, this.#waiters.caveat);
    if (this.#waiters.value === null) return;
    const { total, waiters } = this.#waiters.value;
    replaceIfChanged(this.#queue, JSON.stringify([total, waiters]), () => {
      if (total === 0) return [note('No waiters.')];
      const omitted = total - waiters.length;
      return [
        h('ol', { class: 'queue' }, waiters.map(renderWaiter)),
        omitted > 0 ? note(`and ${count(omitted)} more`) : null,
      ];
    });
  }

  #showRecentOwners(row) {
    const { value: epochs, caveat, askedAt } = this.#history;
    setText(this.#historyNote, caveat);
    if (epochs === null) return;
    const rows = epochs.map((e, i) => {
      const isCurrent = isHeld(row) && e.epoch === row.epoch && e.endMs === null;
      // The newest epoch comes first. Only a history from after its end can tell how it has ended.
      const isOver = i > 0 || (e.epoch === row?.epoch && row.endedAt < askedAt);

      let status = statusOfEpoch(e, { isCurrent, isOver, isStale: this.#leases.clock.isStale });
      if (e.by) status += ` by ${isolated(e.by)}`;
      if (e.isForgotten) status += ', state erased';

      const held = status === '' || isCurrent ? '' : heldFor(e, epochs[i - 1], row);
      return [e.epoch, spelled(e.owner), timeOfDay(e.since), held, status];
    });
    replaceIfChanged(this.#recentOwners, JSON.stringify(rows), () => [renderEpochs(rows)]);
  }

  /** Opens the dialog that takes the lease from its owner. */
  #evict() {
    const row = this.#leases.get(this.#key);
    const { epoch } = row;
    const owner = isolated(row.owner);
    const evict = (now) => () => evictLease({ key: this.#key, epoch, now });
    const atExpiry = {
      label: 'Let the lease expire',
      detail: `${owner} can no longer renew. The key becomes free when the lease expires. There are never two owners.`,
      confirm: 'Evict',
      act: evict(false),
      isDangerous: true,
    };
    const immediately = {
      label: 'End the lease immediately',
      detail: `Another owner can acquire the key while ${owner} may still be working on it. Only fencing by epoch protects shared resources.`,
      confirm: 'Evict now',
      act: evict(true),
      isDangerous: true,
    };
    const outcome = row.evicted
      ? 'It is evicted already, and keeps the lease until that expires.'
      : 'It loses the lease either way.';
    confirmAction(
      'Evict the owner?',
      `${owner} holds ${isolated(this.#key)} at epoch ${epoch}. ${outcome}`,
      row.evicted ? [immediately] : [atExpiry, immediately],
    );
  }
}
