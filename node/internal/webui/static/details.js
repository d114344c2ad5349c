// The details panel of a key: its owner, wait queue and previous epochs.
import { get, post } from './api.js';
import { confirmAction } from './dialog.js';
import { h, replaceIfChanged, setText } from './dom.js';
import { count, duration, span, timeOfDay } from './format.js';
import { Leases } from './leases.js';

/** The polling interval of the wait queue, which cannot be watched. */
const WAITERS_MS = 2000;

/** How an epoch ended, by the last operation in it. */
const endings = { release: 'released', evict: 'evicted', retire: 'retired', restore: 'restored from a backup' };

/** Groups history entries by epoch, newest first: {epoch, owner, since, atMs, end, endMs, by, isForgotten}. */
export function epochsOf(entries) {
  const epochs = new Map();
  for (const entry of entries) {
    const known = epochs.get(entry.epoch) ?? { epoch: entry.epoch, owner: entry.owner, since: '', atMs: null, end: '', endMs: null, by: '', isForgotten: false };
    epochs.set(entry.epoch, known);
    if (entry.op === 'acquire') Object.assign(known, { owner: entry.owner, since: entry.wall_time, atMs: entry.at_ms });
    else if (entry.op === 'forget') known.isForgotten = true;
    else if (entry.op in endings) Object.assign(known, { end: endings[entry.op], endMs: entry.at_ms, by: entry.by });
  }
  return [...epochs.values()].reverse();
}

export class Details {
  element = h('div', { class: 'details' });
  #key;
  #leases;
  #epochs = null;
  #waiters = null;
  #timer = 0;
  #wasInterrupted = false;
  #now = h('div', { class: 'now' });
  #facts = h('dl', { class: 'facts' });
  #queue = h('div', {});
  #past = h('div', {});
  #actions = h('div', { class: 'buttons' });

  constructor(key, close) {
    this.#key = key;
    this.element.append(
      h('div', { class: 'title' }, h('h2', { tabindex: -1 }, key), h('button', { type: 'button', class: 'quiet', 'aria-label': 'Close', title: 'Close (Esc)', click: close }, '×')),
      this.#now, this.#actions, this.#facts, h('h3', {}, 'Wait queue'), this.#queue, h('h3', {}, 'Recent owners'), this.#past);
    this.#leases = new Leases({ key, withFree: true }, {
      onEvents: (events) => { if (events.some(({ event }) => event !== 'renewed')) this.#read(); },
      onChange: () => this.#follow(),
    });
    this.#read();
    this.#timer = setInterval(() => { if (!document.hidden) this.#readWaiters(); }, WAITERS_MS);
  }

  focus() { this.element.querySelector('h2').focus(); }

  restart() { this.#leases.restart(); this.#read(); }

  close() {
    clearInterval(this.#timer);
    this.#leases.close();
  }

  /** Renders changes. After an interruption it reloads everything, because a new listing has no events. */
  #follow() {
    const isInterrupted = this.#leases.interruption !== undefined;
    if (this.#wasInterrupted && !isInterrupted) this.#read();
    this.#wasInterrupted = isInterrupted;
    this.tick();
  }

  #read() {
    this.#readWaiters();
    get('v1/history', { key: this.#key, page_size: 1000 }).then(({ entries }) => { this.#epochs = epochsOf(entries); this.tick(); }, () => {}); // the next event reads it again
  }

  #readWaiters() {
    get('v1/waiters', { key: this.#key }).then((result) => { this.#waiters = result; this.tick(); }, () => { this.#waiters = null; this.tick(); });
  }

  /** Shows what is known now. */
  tick() {
    const row = this.#leases.get(this.#key);
    this.#showNow(row);
    this.#showFacts(row);
    this.#showQueue();
    this.#showPast(row);
  }

  #showNow(row) {
    const { clock, isListed, interruption } = this.#leases;
    const left = row === undefined ? 0 : this.#leases.left(row);
    const isHeld = row !== undefined && row.endedAt === undefined;
    const age = clock.isStale ? ` ${duration(clock.age)} ago` : '';
    this.#now.className = `now${isHeld ? ' held' : ''}${clock.isStale ? ' stale' : ''}`;
    let [who, how] = ['Free', row === undefined ? 'Never acquired, or retired.' : `Last held by ${row.owner}.`];
    if (!isListed) [who, how] = ['…', interruption ? interruption.message : 'Loading…'];
    else if (isHeld) [who, how] = [row.owner, `${clock.isStale ? `held the lease${age}` : 'holds the lease'}${left === null ? '' : `, with ${duration(left)} left`}${row.evicted ? '; evicted, so it cannot renew' : ''}.`];
    else if (clock.isStale) how = `As of${age}.`;
    replaceIfChanged(this.#now, `${who}\n${how}`, () => [h('strong', {}, who), h('span', {}, how)]);
    const canEvict = isHeld && !row.evicted && !clock.isStale;
    replaceIfChanged(this.#actions, String(canEvict), () => (canEvict ? [h('button', { type: 'button', click: () => this.#evict() }, 'Evict…')] : []));
  }

  #showFacts(row) {
    const facts = row === undefined ? [] : [['Epoch', row.epoch], ...(row.session === '0' ? [] : [['Session', row.session]]), ...Object.entries(row.attributes)];
    replaceIfChanged(this.#facts, JSON.stringify(facts), () => facts.map(([name, value]) => [h('dt', {}, name), h('dd', {}, value)]));
  }

  #showQueue() {
    const { total = 0, waiters = [] } = this.#waiters ?? {};
    replaceIfChanged(this.#queue, JSON.stringify(this.#waiters), () => {
      if (this.#waiters === null) return [h('p', { class: 'note' }, 'Unavailable.')];
      if (total === 0) return [h('p', { class: 'note' }, 'No waiters.')];
      const items = waiters.map((w) => h('li', { value: w.position }, h('span', { class: 'owner' }, w.owner),
        h('span', { class: 'note' }, `for ${duration(w.waited_ms)}${w.absent ? ', not polling' : ''}`)));
      return [h('ol', { class: 'queue' }, items), total > waiters.length ? h('p', { class: 'note' }, `and ${count(total - waiters.length)} more`) : null];
    });
  }

  #showPast(row) {
    const epochs = this.#epochs ?? [];
    const isHeld = row !== undefined && row.endedAt === undefined;
    const rows = epochs.map((e, i) => {
      const isPresent = isHeld && e.epoch === row.epoch;
      const next = epochs[i - 1];
      let end = e.end || (next || !isHeld ? 'expired' : '');
      if (isPresent) end = e.end === 'evicted' ? 'evicted' : this.#leases.clock.isStale ? 'last known' : 'current';
      if (e.by) end += ` by ${e.by}`;
      if (e.isForgotten) end += ', state erased';
      return [e.epoch, e.owner, timeOfDay(e.since), e.endMs !== null && e.atMs !== null && !isPresent ? span(e.endMs - e.atMs) : '', end];
    });
    replaceIfChanged(this.#past, JSON.stringify(rows), () => {
      if (rows.length === 0) return [h('p', { class: 'note' }, 'No history.')];
      const head = ['Epoch', 'Owner', 'Acquired', 'Held for', 'Status'].map((title) => h('th', { scope: 'col' }, title));
      return [h('table', { class: 'epochs' }, h('thead', {}, h('tr', {}, head)), h('tbody', {}, rows.map((cells) => h('tr', {}, cells.map((text) => h('td', {}, text))))))];
    });
  }

  #evict() {
    const { owner, epoch } = this.#leases.get(this.#key);
    const evict = (now) => () => post('v1/evict', { key: this.#key, epoch, now, by: 'web UI' });
    confirmAction('Evict the owner?', `${owner} holds ${this.#key} at epoch ${epoch}. It loses the lease either way.`, [
      { label: 'Let the lease expire', detail: `${owner} can no longer renew. The key becomes free when the lease expires. There are never two owners.`, confirm: 'Evict', act: evict(false), isDangerous: true },
      { label: 'End the lease immediately', detail: `Another owner can acquire the key while ${owner} may still be working on it. Only fencing by epoch protects shared resources.`, confirm: 'Evict now', act: evict(true), isDangerous: true },
    ]);
  }
}
