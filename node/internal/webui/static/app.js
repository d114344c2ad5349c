// The entry point of the web UI. The page is drawn from three inputs:
//
//   the route   The view, filters and selected key, which are kept in the URL. See #showRoute.
//   the leases  A local copy that all views share. A "watch", a stream of changes, updates it.
//   the status  The leader and the members, which #readStatus polls.
//
// Two fields of the leases say how fresh they are. clock.age is the time since the watch's last
// message, or Infinity before the first. interruption is undefined while the watch works.
// Otherwise, it is a Rejection (an error response), a Silence (no messages), a network error, or
// null.
import { ActivityView, Events } from './activity.js';
import { get, query, Rejection } from './api.js';
import { ClusterView } from './cluster.js';
import { promptToken, showHelp } from './dialog.js';
import { h, replaceIfChanged, setText } from './dom.js';
import { counted, duration } from './format.js';
import { ClusterClock, Leases } from './leases.js';
import { LeasesView } from './leasesview.js';
import { go, route } from './route.js';
import { ServicesView } from './servicesview.js';
import { SessionsView } from './sessionsview.js';
import { Details } from './details.js';
import { Silence } from './watch.js';

/** The status polling interval, by view. */
const STATUS_MS = { cluster: 2000, other: 5000 };

/** The status polling interval after an error, or while there is no leader. */
const STATUS_RETRY_MS = 1000;

/** How often countdowns are redrawn. */
const TICK_MS = 250;

/** How long a notification is shown. */
const NEWS_MS = 10_000;

/** The maximum fraction of time spent rendering. */
const MAX_BUSY_SHARE = 1 / 5;

/** The shortest delay before a scheduled update. */
const MIN_UPDATE_DELAY_MS = 100;

/** An update that takes less than this is cheap enough to run at every tick. */
const CHEAP_UPDATE_MS = 20;

const byId = (id) => document.getElementById(id);

function ageText(ms) {
  if (ms === Infinity) return 'no data yet';
  if (ms > 60_000) return `${duration(ms)} old`;
  return `${Math.floor(ms / 1000)} s old`;
}

/** Describes a member whose health has just changed. */
function healthNews({ id, healthy, problem }) {
  if (healthy) return `${id} is healthy again.`;
  if (problem) return `${id} is not ready (${problem}).`;
  return `${id} is unreachable or lagging.`;
}

/**
 * The page: its header, its notices, the details panel, and one view at a time.
 *
 * A view has an element and four methods. update() renders changed data, tick() redraws
 * countdowns, focus() moves to the search field, and close() frees what the view uses.
 */
class App {
  #leases = null;
  #scope = null; // the parameters of the current watch, as a string to compare
  #events = new Events();
  #status = null;
  #statusError = null;
  #statusClock = new ClusterClock();
  #statusTimer = 0;
  #view = null;
  #viewName = '';
  #details = null;
  #detailsKey = '';
  #news = []; // the notifications, each {text, until}
  #updateTimer = 0; // 0 unless an update is scheduled
  #updateMs = 0; // how long an update takes

  start() {
    addEventListener('hashchange', () => this.#showRoute());
    addEventListener('keydown', (event) => this.#handleShortcut(event));
    byId('help').addEventListener('click', () => this.#help());
    document.addEventListener('visibilitychange', () => {
      if (!document.hidden) this.#readStatus();
    });
    setInterval(() => this.#tick(), TICK_MS);
    this.#showRoute();
    this.#readStatus();
  }

  /** Renders the current route. */
  #showRoute() {
    const { view, prefix, show, key } = route();
    const scope = JSON.stringify([prefix, show === 'all']);
    if (scope !== this.#scope) this.#watch(scope, prefix, show === 'all');
    if (view !== this.#viewName) this.#openView(view);
    this.#showLinks(view, prefix);
    if (key !== this.#detailsKey) this.#openDetails(key);
    this.#update();
  }

  /**
   * Replaces the watch with one for the keys under prefix. withFree includes keys that nobody
   * holds.
   */
  #watch(scope, prefix, withFree) {
    this.#scope = scope;
    this.#leases?.close();
    this.#events.close();
    const events = new Events();
    this.#events = events;

    let hasLookedBack = false;
    const leases = new Leases(
      { prefix, withFree },
      {
        onEvents: (news) => events.add(news),
        onChange: () => {
          if (leases !== this.#leases) return; // this watch has been replaced
          // Once the leases are loaded, also load earlier events, for the activity view.
          if (leases.isListed && !hasLookedBack) {
            hasLookedBack = true;
            events.lookBack(leases.position, prefix, () => this.#updateSoon());
          }
          this.#updateSoon();
        },
      },
    );
    this.#leases = leases;
  }

  #openView(name) {
    const views = {
      leases: () => new LeasesView(() => this.#leases),
      activity: () => new ActivityView(() => this.#events),
      sessions: () => new SessionsView(() => this.#leases.sessions),
      services: () =>
        new ServicesView(
          () => this.#leases,
          () => this.#updateSoon(),
        ),
      cluster: () =>
        new ClusterView({
          status: () => this.#status,
          age: () => this.#statusClock.age,
          refresh: () => this.#readStatus(),
        }),
    };
    this.#view?.close();
    this.#viewName = name;
    const createView = views[name] ?? views.leases;
    this.#view = createView();
    byId('view').replaceChildren(this.#view.element);
    this.#readStatus();
  }

  /**
   * Highlights the current view. Links preserve the prefix, because the user may have no
   * permission outside it.
   */
  #showLinks(view, prefix) {
    for (const link of byId('views').children) {
      const [path] = link.hash.split('?');
      link.hash = query(path, { prefix });
      if (path === `#/${view}`) {
        link.setAttribute('aria-current', 'page');
      } else {
        link.removeAttribute('aria-current');
      }
    }
  }

  /** Shows the details panel for a key, or hides it if key is ''. */
  #openDetails(key) {
    this.#details?.close();
    this.#detailsKey = key;
    const panel = byId('details');
    if (key === '') {
      this.#details = null;
      panel.hidden = true;
      panel.replaceChildren();
      return;
    }
    this.#details = new Details(key, () => this.#closeDetails());
    panel.hidden = false;
    panel.replaceChildren(this.#details.element);
    this.#details.focus();
  }

  #closeDetails() {
    go({ key: '' });
    document.querySelector('.table')?.focus();
  }

  /**
   * Schedules an update. Slow updates are spaced out, so that the page stays responsive with many
   * leases: if one takes 60 ms, the next waits for 300 ms.
   */
  #updateSoon() {
    if (this.#updateTimer !== 0) return;
    this.#updateTimer = setTimeout(
      () => this.#update(),
      Math.max(MIN_UPDATE_DELAY_MS, this.#updateMs / MAX_BUSY_SHARE),
    );
  }

  #update() {
    clearTimeout(this.#updateTimer);
    this.#updateTimer = 0;
    const begin = performance.now();
    this.#view.update();
    // One slow update, such as the first, should not delay the next ones much. So the estimate can
    // at most double each time, plus 10 ms to get it away from zero.
    this.#updateMs = Math.min(performance.now() - begin, 2 * this.#updateMs + 10);
  }

  /** Renders countdowns and ages. */
  #tick() {
    if (document.hidden) return;
    if (this.#updateMs < CHEAP_UPDATE_MS) this.#updateSoon();
    this.#view.tick();
    this.#details?.tick();
    this.#showFreshness();
    this.#showTrouble();
    this.#showNews();
  }

  #showFreshness() {
    const { clock, interruption } = this.#leases;
    const element = byId('freshness');
    const isStale = clock.isStale || interruption !== undefined;
    element.className = isStale ? 'freshness stale' : 'freshness';
    document.body.classList.toggle('stale', clock.isStale);
    setText(element, ageText(clock.age));
    element.title = 'Age of the displayed data';
  }

  /** Reads the cluster's status, shows it, and schedules the next read. */
  async #readStatus() {
    clearTimeout(this.#statusTimer);
    const before = this.#status;
    try {
      this.#status = await get('v1/status');
      this.#statusClock.set(this.#status.now_ms);
      this.#statusError = null;
      if (before !== null) this.#announceChanges(before, this.#status);
    } catch (error) {
      this.#statusError = error;
    }
    clearTimeout(this.#statusTimer); // another call may have set it during the await
    const hasLeader = this.#statusError === null && this.#status.leader !== '';
    const interval = STATUS_MS[this.#viewName] ?? STATUS_MS.other;
    const delay = hasLeader ? interval : STATUS_RETRY_MS;
    this.#statusTimer = setTimeout(() => {
      if (!document.hidden) this.#readStatus();
    }, delay);

    this.#showSummary();
    this.#showRestore();
    byId('summary').classList.toggle('old', this.#statusError !== null);
    this.#updateSoon();
  }

  /** Adds notifications for leader and membership changes. */
  #announceChanges(before, { leader, term, members }) {
    const notify = (text) => this.#news.push({ text, until: performance.now() + NEWS_MS });
    if (leader !== '' && leader !== before.leader) {
      notify(`${leader} is now the leader (term ${term}).`);
    }
    for (const { id, healthy, problem } of members) {
      const old = before.members.find((m) => m.id === id);
      if (old === undefined) {
        notify(`${id} joined the cluster.`);
      } else if (old.healthy !== healthy) {
        notify(healthNews({ id, healthy, problem }));
      }
    }
    for (const { id } of before.members) {
      if (!members.some((m) => m.id === id)) notify(`${id} left the cluster.`);
    }
  }

  #showSummary() {
    const status = this.#status;
    if (status === null) return;
    const { leader, members, keys } = status;
    const healthy = members.filter((m) => m.healthy).length;
    const healthClass = healthy === members.length ? '' : 'degraded';
    const dot = (m) => h('i', { class: m.healthy ? '' : 'down', title: m.id });

    const signature = JSON.stringify([leader, members.map((m) => [m.id, m.healthy]), keys]);
    replaceIfChanged(byId('summary'), signature, () => [
      h('span', { class: 'dots', 'aria-hidden': 'true' }, members.map(dot)),
      h('span', { class: healthClass }, `${healthy} of ${members.length} nodes`),
      h('span', {}, leader === '' ? 'no leader' : `leader ${leader}`),
      h('span', { class: 'keys' }, counted(keys, 'key')),
    ]);
  }

  /** Warns, in every view, that a restore keeps the cluster from granting leases. */
  #showRestore() {
    if (this.#status === null) return;
    // A finished restore is followed by a "hold-off", in which the old cluster's leases expire.
    const { restoring, hold_off_ms: left } = this.#status;
    const banner = byId('restore');
    replaceIfChanged(banner, JSON.stringify([restoring, left > 0]), () => {
      if (!restoring) return [];
      if (left === 0) {
        return [
          'No leases are granted: a restore is unfinished. If it was interrupted, rerun its command.',
        ];
      }
      return [
        'No leases are granted: the hold-off after a restore ends in ',
        h('span', { 'aria-live': 'off' }),
        '. To end it early, see ',
        h('code', {}, 'leasenode backup end-hold-off --help'),
        '.',
      ];
    });
    if (left > 0) setText(banner.querySelector('span'), duration(left));
  }

  /** Explains why the data is stale; '' if it is not. */
  #troubleText() {
    const { clock, interruption } = this.#leases;
    // Nothing is wrong if the watch works, and the data is either fresh or still loading.
    if (interruption === undefined && (!clock.isStale || clock.age === Infinity)) return '';
    if (interruption instanceof Silence) {
      return 'No events are arriving: the node is not responding, or a proxy buffers /v1/watch. Try another node:';
    }
    if (!(interruption instanceof Rejection)) {
      return 'This node is not responding. Try another node:';
    }
    if (interruption.status === 403) {
      return `${interruption.message}. Enter a prefix that you have permission to read.`;
    }
    if (interruption.isFinal) return interruption.message;
    return this.#status?.leader
      ? 'This node is unavailable. Retrying automatically.'
      : 'The cluster has no leader. Retrying automatically.';
  }

  /** Links to this page on the other last known nodes. */
  #otherPages() {
    const others = (this.#status?.members ?? []).filter(
      (m) => m.api_addr !== '' && m.api_addr !== location.host && m.healthy,
    );
    return others.map((m) =>
      h('a', { href: `${location.protocol}//${m.api_addr}/${location.hash}` }, m.id),
    );
  }

  /** Shows the banner that says why the data is stale, and what the user can do. */
  #showTrouble() {
    const trouble = this.#troubleText();
    const { interruption } = this.#leases;
    const needsToken = [interruption, this.#statusError].some(
      (error) => error instanceof Rejection && error.needsToken,
    );
    const banner = byId('trouble');
    replaceIfChanged(banner, JSON.stringify([trouble, needsToken]), () => {
      if (trouble === '') return [];
      const click = () => this.#promptToken();
      return [
        h('span', {}, trouble),
        interruption instanceof Rejection ? null : this.#otherPages(),
        h('span', { class: 'age', 'aria-live': 'off' }),
        needsToken ? h('button', { type: 'button', click }, 'Enter token…') : null,
      ];
    });

    const { age } = this.#leases.clock;
    if (trouble !== '') {
      const text = age === Infinity ? '' : `This data is ${duration(age)} old.`;
      setText(banner.querySelector('.age'), text);
    }
  }

  #showNews() {
    this.#news = this.#news.filter(({ until }) => until > performance.now());
    const texts = this.#news.map(({ text }) => text);
    replaceIfChanged(byId('news'), JSON.stringify(texts), () =>
      texts.map((text) => h('p', {}, text)),
    );
  }

  #promptToken() {
    promptToken(() => {
      this.#leases.restart();
      this.#details?.restart();
      this.#openView(this.#viewName); // a view can have a watch of its own
    });
  }

  #help() {
    showHelp(() => this.#promptToken());
  }

  #handleShortcut(event) {
    const hasModifier = event.ctrlKey || event.metaKey || event.altKey;
    if (hasModifier || document.querySelector('dialog[open]') !== null) return;
    if (event.key === 'Escape' && this.#details !== null) return this.#closeDetails();
    if (event.target instanceof HTMLInputElement && event.target.type !== 'radio') return;

    const views = { 1: 'leases', 2: 'activity', 3: 'cluster', 4: 'sessions', 5: 'services' };
    if (event.key === '/') {
      if (route().view === 'cluster') go({ view: 'leases' });
      this.#showRoute();
      this.#view.focus();
    } else if (event.key === '?') {
      this.#help();
    } else if (event.key in views) {
      go({ view: views[event.key] });
    } else {
      return;
    }
    event.preventDefault();
  }
}

new App().start();
