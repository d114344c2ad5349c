// The page: it has one watch of the leases, whatever is shown, and one view at a time.
import { ActivityView, Events } from './activity.js';
import { get, query, Rejection } from './api.js';
import { ClusterView } from './cluster.js';
import { askToken, showHelp } from './dialog.js';
import { h, replaceIfChanged, setText } from './dom.js';
import { counted, duration } from './format.js';
import { ClusterClock, Leases } from './leases.js';
import { LeasesView } from './leasesview.js';
import { RejectionsView } from './rejections.js';
import { go, route } from './route.js';
import { Story } from './story.js';
import { Silence } from './watch.js';

/** How often the status of the cluster is read, while it is looked at and while it is not. */
const STATUS_MS = { cluster: 2000, other: 5000 };

/** How long it says that something has changed. */
const NEWS_MS = 10_000;

/** Of the time, drawing takes at most this share. */
const BUSY = 1 / 5;

const byId = (id) => document.getElementById(id);

class App {
  #leases = null;
  #scope = null; // what leases watches
  #events = new Events();
  #status = null;
  #statusError = null;
  #statusClock = new ClusterClock();
  #statusTimer = 0;
  #view = null;
  #viewName = '';
  #story = null;
  #storyKey = '';
  #news = [];
  #drawing = 0;
  #cost = 0;

  start() {
    addEventListener('hashchange', () => this.#follow());
    addEventListener('keydown', (event) => this.#press(event));
    byId('help').addEventListener('click', () => this.#help());
    document.addEventListener('visibilitychange', () => { if (!document.hidden) this.#readStatus(); });
    setInterval(() => this.#tick(), 250);
    this.#follow();
    this.#readStatus();
  }

  /** Shows what the address says. */
  #follow() {
    const { view, prefix, show, key } = route();
    const scope = JSON.stringify([prefix, show === 'all']);
    if (scope !== this.#scope) this.#watch(scope, prefix, show === 'all');
    if (view !== this.#viewName) this.#openView(view);
    this.#showLinks(view, prefix);
    if (key !== this.#storyKey) this.#openStory(key);
    this.#update();
  }

  #watch(scope, prefix, withFree) {
    this.#scope = scope;
    this.#leases?.close();
    this.#events.close();
    const events = this.#events = new Events();
    let hasLookedBack = false;
    const leases = this.#leases = new Leases({ prefix, withFree }, {
      onEvents: (news) => events.add(news),
      onChange: () => {
        if (leases !== this.#leases) return;
        if (leases.isListed && !hasLookedBack) {
          hasLookedBack = true;
          events.lookBack(leases.position, prefix, () => this.#updateSoon());
        }
        this.#updateSoon();
      },
    });
  }

  #openView(name) {
    const views = {
      leases: () => new LeasesView(() => this.#leases),
      activity: () => new ActivityView(() => this.#events),
      rejections: () => new RejectionsView(),
      cluster: () => new ClusterView({ status: () => this.#status, age: () => this.#statusClock.age, refresh: () => this.#readStatus() }),
    };
    this.#view?.close();
    this.#viewName = name;
    this.#view = (views[name] ?? views.leases)();
    byId('view').replaceChildren(this.#view.element);
    this.#readStatus();
  }

  /** Marks the link of the view. All links keep the prefix, which may be all that one may read. */
  #showLinks(view, prefix) {
    for (const link of byId('views').children) {
      const [path] = link.hash.split('?');
      link.hash = query(path, { prefix });
      if (path === `#/${view}`) link.setAttribute('aria-current', 'page');
      else link.removeAttribute('aria-current');
    }
  }

  #openStory(key) {
    this.#story?.close();
    this.#storyKey = key;
    this.#story = key === '' ? null : new Story(key, () => this.#closeStory());
    byId('story').hidden = this.#story === null;
    byId('story').replaceChildren(...(this.#story === null ? [] : [this.#story.element]));
    this.#story?.focus();
  }

  #closeStory() {
    go({ key: '' });
    document.querySelector('.table')?.focus();
  }

  /** Updates the view, so seldom that the page stays smooth with many leases. */
  #updateSoon() {
    if (this.#drawing !== 0) return;
    this.#drawing = setTimeout(() => this.#update(), Math.max(100, this.#cost / BUSY));
  }

  #update() {
    clearTimeout(this.#drawing);
    this.#drawing = 0;
    const begin = performance.now();
    this.#view.update();
    this.#cost = Math.min(performance.now() - begin, 2 * this.#cost + 10); // the first one is slow for other reasons
  }

  /** Shows what changes with time alone. */
  #tick() {
    if (document.hidden) return;
    if (this.#cost < 20) this.#updateSoon();
    this.#view.tick();
    this.#story?.tick();
    this.#showFreshness();
    this.#showNotices();
  }

  #showFreshness() {
    const { clock, interruption } = this.#leases;
    const element = byId('freshness');
    const isStale = clock.isStale || interruption !== undefined;
    element.className = `freshness${isStale ? ' stale' : ''}`;
    document.body.classList.toggle('stale', clock.isStale);
    const age = clock.age === Infinity ? 'not read yet' : `${Math.floor(clock.age / 1000)} s old`;
    setText(element, clock.age > 60_000 && clock.age !== Infinity ? `${duration(clock.age)} old` : age);
    element.title = 'The age of what is shown';
  }

  async #readStatus() {
    clearTimeout(this.#statusTimer);
    const before = this.#status;
    try {
      this.#status = await get('v1/status');
      this.#statusClock.set(this.#status.now_ms);
      this.#statusError = null;
      if (before !== null) this.#compare(before, this.#status);
    } catch (error) {
      this.#statusError = error;
    }
    clearTimeout(this.#statusTimer);
    const pause = this.#statusError !== null || this.#status.leader === '' ? 1000 : STATUS_MS[this.#viewName] ?? STATUS_MS.other;
    this.#statusTimer = setTimeout(() => { if (!document.hidden) this.#readStatus(); }, pause);
    this.#showSummary();
    this.#showRestore();
    byId('summary').classList.toggle('old', this.#statusError !== null);
    this.#updateSoon();
  }

  /** Tells what has changed in the cluster. */
  #compare(before, { leader, term, members }) {
    const tell = (text) => this.#news.push({ text, until: performance.now() + NEWS_MS });
    if (leader !== '' && leader !== before.leader) tell(`${leader} leads the cluster now (term ${term}).`);
    for (const { id, healthy, problem } of members) {
      const old = before.members.find((m) => m.id === id);
      if (old === undefined) tell(`${id} is a member now.`);
      else if (old.healthy !== healthy) tell(healthy ? `${id} answers again.` : `${id} ${problem ? `is not ready (${problem})` : 'does not answer'}.`);
    }
    for (const { id } of before.members) if (!members.some((m) => m.id === id)) tell(`${id} is no member any more.`);
  }

  #showSummary() {
    const status = this.#status;
    if (status === null) return;
    const { leader, members, keys } = status;
    replaceIfChanged(byId('summary'), JSON.stringify([leader, members.map((m) => [m.id, m.healthy]), keys]), () => [
      h('span', { class: 'dots', 'aria-hidden': 'true' }, members.map((m) => h('i', { class: m.healthy ? m.role : 'down', title: m.id }))),
      h('span', {}, `${members.filter((m) => m.healthy).length} of ${members.length} nodes`),
      h('span', {}, leader === '' ? 'no leader' : `${leader} leads`),
      h('span', { class: 'keys' }, counted(keys, 'key')),
    ]);
  }

  /** Warns, in every view, that a restore keeps the cluster from granting leases. */
  #showRestore() {
    if (this.#status === null) return;
    const { restoring, hold_off_ms: left } = this.#status;
    const banner = byId('restore');
    replaceIfChanged(banner, JSON.stringify([restoring, left > 0]), () => {
      if (!restoring) return [];
      if (left === 0) return ['No leases are granted: a restore is unfinished. If it was interrupted, repeat ', h('code', {}, 'leasenode backup restore'), '.'];
      return ['No leases are granted: the hold-off after a restore ends in ', h('span', { 'aria-live': 'off' }), '. To end it early, see ', h('code', {}, 'leasenode backup end-hold-off --help'), '.'];
    });
    if (left > 0) setText(banner.querySelector('span'), duration(left));
  }

  /** Why what is shown is old; '' if it is not. */
  #trouble() {
    const { clock, interruption } = this.#leases;
    if (interruption === undefined && (!clock.isStale || clock.age === Infinity)) return '';
    if (interruption instanceof Silence) return 'No events come: the node does not answer, or a proxy buffers /v1/watch. Others have the same page:';
    if (!(interruption instanceof Rejection)) return 'The node that this page is from does not answer. Others have the same page:';
    if (interruption.status === 403) return `${interruption.message}. Give a prefix that you may read.`;
    if (interruption.isFinal) return interruption.message;
    return this.#status?.leader ? 'The node cannot serve now. The page goes on by itself.' : 'The cluster has no leader now. The page goes on by itself.';
  }

  /** Links to this page at the other nodes, as they were known last. */
  #otherPages() {
    const others = (this.#status?.members ?? []).filter((m) => m.web_addr !== '' && m.web_addr !== location.host && m.healthy);
    return others.map((m) => h('a', { href: `${location.protocol}//${m.web_addr}/${location.hash}` }, m.id));
  }

  #showNotices() {
    const trouble = this.#trouble();
    const { interruption } = this.#leases;
    const needsToken = [interruption, this.#statusError].some((error) => error instanceof Rejection && error.needsToken);
    replaceIfChanged(byId('trouble'), JSON.stringify([trouble, needsToken]), () => (trouble === '' ? [] : [
      h('span', {}, trouble), interruption instanceof Rejection ? null : this.#otherPages(), h('span', { class: 'age', 'aria-live': 'off' }),
      needsToken ? h('button', { type: 'button', click: () => this.#askToken() }, 'Give a token…') : null,
    ]));
    const { age } = this.#leases.clock;
    if (trouble !== '') setText(byId('trouble').querySelector('.age'), age === Infinity ? '' : `What you see is ${duration(age)} old.`);
    this.#news = this.#news.filter(({ until }) => until > performance.now());
    const texts = this.#news.map(({ text }) => text);
    replaceIfChanged(byId('news'), JSON.stringify(texts), () => texts.map((text) => h('p', {}, text)));
  }

  #askToken() {
    askToken(() => {
      this.#leases.restart();
      this.#story?.restart();
      this.#readStatus();
    });
  }

  #help() { showHelp(() => this.#askToken()); }

  #press(event) {
    if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector('dialog[open]') !== null) return;
    if (event.key === 'Escape' && this.#story !== null) return this.#closeStory();
    if (event.target instanceof HTMLInputElement && event.target.type !== 'radio') return;
    const views = { 1: 'leases', 2: 'activity', 3: 'cluster', 4: 'rejections' };
    if (event.key === '/') {
      if (route().view !== 'leases') go({ view: 'leases' });
      this.#follow();
      this.#view.focus();
    } else if (event.key === '?') this.#help();
    else if (event.key in views) go({ view: views[event.key] });
    else return;
    event.preventDefault();
  }
}

new App().start();
