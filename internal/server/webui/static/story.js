// The story of one key: who holds it, who waits for it, and who had it before.
import { get, post } from './api.js';
import { ask } from './dialog.js';
import { h, replaceIfChanged, setText } from './dom.js';
import { count, duration, span, timeOfDay } from './format.js';
import { Leases } from './leases.js';

/** How often the line of those who wait is read. Nothing tells when it changes. */
const WAITERS_MS = 2000;

/** How an epoch ended, by the last operation in it. */
const endings = { release: 'released', evict: 'evicted', retire: 'retired', restore: 'restored from a backup' };

/** The epochs of a history, the latest first: {epoch, owner, since, atMs, end, endMs, by, floor}. */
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

export class Story {
  element = h('div', { class: 'story' });
  #key;
  #leases;
  #epochs = null;
  #waiters = null;
  #timer = 0;
  #wasInterrupted = false;
  #now = h('div', { class: 'now' });
  #facts = h('dl', { class: 'facts' });
  #line = h('div', {});
  #past = h('div', {});
  #actions = h('div', { class: 'buttons' });

  constructor(key, close) {
    this.#key = key;
    this.element.append(
      h('div', { class: 'title' }, h('h2', { tabindex: -1 }, key), h('button', { type: 'button', class: 'quiet', 'aria-label': 'Close', title: 'Close (Esc)', click: close }, '×')),
      this.#now, this.#actions, this.#facts, h('h3', {}, 'Who waits'), this.#line, h('h3', {}, 'Epochs'), this.#past);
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

  /** Shows what is new, and reads all again after an interruption: a new listing tells no events. */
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
    get('v1/waiters', { key: this.#key }).then((answer) => { this.#waiters = answer; this.tick(); }, () => { this.#waiters = null; this.tick(); });
  }

  /** Shows what is known now. */
  tick() {
    const row = this.#leases.get(this.#key);
    this.#showNow(row);
    this.#showFacts(row);
    this.#showLine();
    this.#showPast(row);
  }

  #showNow(row) {
    const { clock, isListed, interruption } = this.#leases;
    const left = row === undefined ? 0 : this.#leases.left(row);
    const isHeld = row !== undefined && row.endedAt === undefined;
    const age = clock.isStale ? ` ${duration(clock.age)} ago` : '';
    this.#now.className = `now${isHeld ? ' held' : ''}${clock.isStale ? ' stale' : ''}`;
    let [who, how] = ['Free', row === undefined ? 'Nobody has held it, or it was retired.' : `${row.owner} was the last to hold it.`];
    if (!isListed) [who, how] = ['…', interruption ? interruption.message : 'Reading.'];
    else if (isHeld) [who, how] = [row.owner, `${clock.isStale ? `held it${age}, and had` : 'holds it, and has'} ${duration(left)} left${row.evicted ? '; evicted, so it cannot renew' : ''}.`];
    else if (clock.isStale) how = `That was${age}.`;
    replaceIfChanged(this.#now, `${who}\n${how}`, () => [h('strong', {}, who), h('span', {}, how)]);
    const canEvict = isHeld && !row.evicted && !clock.isStale;
    replaceIfChanged(this.#actions, String(canEvict), () => (canEvict ? [h('button', { type: 'button', click: () => this.#evict() }, 'Evict…')] : []));
  }

  #showFacts(row) {
    const facts = row === undefined ? [] : [['Epoch', row.epoch], ...Object.entries(row.attributes)];
    replaceIfChanged(this.#facts, JSON.stringify(facts), () => facts.map(([name, value]) => [h('dt', {}, name), h('dd', {}, value)]));
  }

  #showLine() {
    const { total = 0, waiters = [] } = this.#waiters ?? {};
    replaceIfChanged(this.#line, JSON.stringify(this.#waiters), () => {
      if (this.#waiters === null) return [h('p', { class: 'note' }, 'Not known now.')];
      if (total === 0) return [h('p', { class: 'note' }, 'Nobody.')];
      const items = waiters.map((w) => h('li', { value: w.position }, h('span', { class: 'owner' }, w.owner),
        h('span', { class: 'note' }, `for ${duration(w.waited_ms)}${w.absent ? ', not heard of now' : ''}`)));
      return [h('ol', { class: 'line' }, items), total > waiters.length ? h('p', { class: 'note' }, `and ${count(total - waiters.length)} more`) : null];
    });
  }

  #showPast(row) {
    const epochs = this.#epochs ?? [];
    const isHeld = row !== undefined && row.endedAt === undefined;
    const rows = epochs.map((e, i) => {
      const isPresent = isHeld && e.epoch === row.epoch;
      const next = epochs[i - 1];
      let end = e.end || (next || !isHeld ? 'ran out' : '');
      if (isPresent) end = e.end === 'evicted' ? 'evicted' : this.#leases.clock.isStale ? 'held it' : 'holds it';
      if (e.by) end += ` by ${e.by}`;
      if (e.isForgotten) end += ', state erased';
      return [e.epoch, e.owner, timeOfDay(e.since), e.endMs !== null && e.atMs !== null && !isPresent ? span(e.endMs - e.atMs) : '', end];
    });
    replaceIfChanged(this.#past, JSON.stringify(rows), () => {
      if (rows.length === 0) return [h('p', { class: 'note' }, 'None is known.')];
      const head = ['Epoch', 'Owner', 'Since', 'For', 'End'].map((title) => h('th', { scope: 'col' }, title));
      return [h('table', { class: 'epochs' }, h('thead', {}, h('tr', {}, head)), h('tbody', {}, rows.map((cells) => h('tr', {}, cells.map((text) => h('td', {}, text))))))];
    });
  }

  #evict() {
    const { owner, epoch } = this.#leases.get(this.#key);
    const evict = (now) => () => post('v1/evict', { key: this.#key, epoch, now, by: 'web page' });
    ask('Evict the owner?', `${owner} holds ${this.#key} at epoch ${epoch}. It loses the lease either way.`, [
      { label: 'Let the lease run out', detail: `${owner} cannot renew it any more, and stops by itself. Nobody else gets the key before. There are never two owners.`, confirm: 'Evict', act: evict(false), isDangerous: true },
      { label: 'End it at once', detail: `Somebody else can have the key now, while ${owner} may still act for it. Only the epoch protects what both write to.`, confirm: 'Evict at once', act: evict(true), isDangerous: true },
    ]);
  }
}
