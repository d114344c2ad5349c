// The entry point of the web UI. The page is drawn from three inputs:
//
//   the route   The view, filters and selected key, which are kept in the URL. See #showRoute.
//   the leases  A local copy that all views share. A "watch", a stream of changes, updates it.
//   the status  The leader and the members, which are polled.
import { ActivityView } from './activity.js';
import { access } from './api.js';
import { showRestore, showTrouble } from './banners.js';
import { ClusterView } from './cluster.js';
import { Details } from './details.js';
import { closeConfirmations, closeDialogs, promptToken, showHelp } from './dialog.js';
import { byId } from './dom.js';
import { Events } from './events.js';
import { showFreshness, showLinks, showSummary } from './header.js';
import { Leases } from './leases.js';
import { LeasesView } from './leasesview.js';
import { News } from './news.js';
import { enterEntry, savePosition } from './position.js';
import { claimEntry, go, route, select } from './route.js';
import { ServicesView } from './servicesview.js';
import { SessionsView } from './sessionsview.js';
import { StatusPoller } from './status.js';
import { UpdateThrottle } from './throttle.js';

/** The status polling interval, by view. It leaves time for a slow response before STALE_MS. */
const STATUS_MS = { cluster: 2000, other: 3000 };

/** How often countdowns are redrawn. */
const TICK_MS = 250;

/**
 * The page: its header, its notices, the details panel, and one view at a time.
 *
 * A view has an element and four methods. update() renders changed data, tick() redraws
 * countdowns, focus() moves to the search field, and close() frees what the view uses. A view
 * with a watch of its own has it in `watch`, so that the page can report when it is stale, and
 * says in `permissionAdvice` what the user must be allowed to read.
 */
class App {
  #leases = null;
  #scope = null; // the parameters of the current watch, as a string to compare
  #events = new Events();
  #status = null;
  #view = null;
  #viewName = '';
  #details = null;
  #detailsKey = '';
  #news = null;
  #hash = null; // of the route that is shown
  #updates = new UpdateThrottle(() => {
    if (this.#isRouteShown) this.#view.update();
  });

  /** The address changes before hashchange fires. The old view must not render the new route. */
  get #isRouteShown() {
    return location.hash === this.#hash;
  }

  start() {
    addEventListener('hashchange', () => {
      closeDialogs(); // they belong to the page that the user has left
      this.#showRoute();
    });
    addEventListener('keydown', (event) => this.#handleShortcut(event));
    addEventListener('click', savePosition); // it may follow a link
    byId('help').addEventListener('click', showHelp);
    access.addEventListener('lost', () => this.#startOver());
    document.addEventListener('visibilitychange', () => {
      if (!document.hidden) this.#status.read();
    });
    setInterval(() => this.#tick(), TICK_MS);
    this.#startOver();
  }

  /**
   * Drops all data, and reads what the current credentials allow. It replaces every object that
   * has data, so that a late response cannot bring any back.
   */
  #startOver() {
    closeConfirmations();
    this.#news = new News();
    this.#status?.close();
    this.#status = new StatusPoller({
      intervalMs: () => STATUS_MS[this.#viewName] ?? STATUS_MS.other,
      onReplaced: (before, after) => this.#news.announceChanges(before, after),
      onRead: () => this.#showStatus(),
    });
    this.#scope = this.#viewName = this.#detailsKey = null; // no route matches these
    this.#showRoute();
    this.#showStatus();
  }

  /** Renders the current route. */
  #showRoute() {
    claimEntry();
    this.#hash = location.hash;
    enterEntry();
    const { view, prefix, show, key } = route();
    // Only these two parts of the route determine which keys are watched.
    const scope = JSON.stringify([prefix, show === 'all']);
    if (scope !== this.#scope) this.#watch(scope, { prefix, withFree: show === 'all' });
    this.#leases.ttls.cancel(); // the view asks again for those that it still needs
    if (view !== this.#viewName) this.#openView(view);
    showLinks(view, prefix);
    if (key !== this.#detailsKey) this.#openDetails(key);
    this.#updates.runNow();
  }

  /**
   * Replaces the watch with one for the keys under prefix. withFree includes keys that nobody
   * holds.
   */
  #watch(scope, { prefix, withFree }) {
    this.#scope = scope;
    this.#leases?.close();
    this.#events.close();
    const events = new Events();
    this.#events = events;

    let listings = 0;
    const leases = new Leases(
      { prefix, withFree },
      {
        onEvents: (news) => events.add(news),
        onChange: () => {
          if (leases !== this.#leases) return; // this watch has been replaced
          // Each listing stands for events that the watch has not sent, so load those as well.
          if (leases.listings !== listings) {
            listings = leases.listings;
            events.lookBack(leases.position, prefix, () => this.#updates.schedule());
          }
          this.#updates.schedule();
        },
      },
    );
    this.#leases = leases;
  }

  #openView(name) {
    const views = {
      __proto__: null, // the name comes from the URL
      leases: () =>
        new LeasesView(
          () => this.#leases,
          () => this.#updates.schedule(),
        ),
      activity: () =>
        new ActivityView(
          () => this.#events,
          () => this.#leases,
        ),
      sessions: () => new SessionsView(() => this.#leases.sessions),
      services: () =>
        new ServicesView(
          () => this.#leases,
          () => this.#updates.schedule(),
        ),
      cluster: () => new ClusterView(this.#status),
    };
    this.#view?.close();
    this.#viewName = name;
    const createView = views[name] ?? views.leases;
    this.#view = createView();
    byId('view').replaceChildren(this.#view.element);
    this.#status.read();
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
    select('');
    document.querySelector('.table')?.focus();
  }

  /** Renders countdowns and ages. */
  #tick() {
    if (document.hidden) return;
    savePosition();
    if (this.#updates.isCheap) this.#updates.schedule();
    if (this.#isRouteShown) this.#view.tick();
    this.#details?.tick();
    const watches = [this.#leases, this.#view.watch].filter(Boolean);
    showFreshness(watches, this.#status);
    showSummary(this.#status);
    const advice = this.#view.permissionAdvice;
    showTrouble({ watches, status: this.#status, advice, onEnterToken: promptToken });
    this.#news.show();
  }

  #showStatus() {
    showSummary(this.#status);
    showRestore(this.#status.latest);
    this.#updates.schedule();
  }

  #handleShortcut(event) {
    const hasModifier = event.ctrlKey || event.metaKey || event.altKey;
    if (hasModifier || document.querySelector('dialog[open]') !== null) return;
    if (event.key === 'Escape' && this.#details !== null) return this.#closeDetails();
    if (event.target instanceof HTMLInputElement && event.target.type !== 'radio') return;

    const views = { 1: 'leases', 2: 'activity', 3: 'cluster', 4: 'sessions', 5: 'services' };
    if (event.key === '/') {
      if (route().view === 'cluster') go({ view: 'leases' });
      if (!this.#isRouteShown) this.#showRoute();
      this.#view.focus();
    } else if (event.key === '?') {
      showHelp();
    } else if (event.key in views) {
      go({ view: views[event.key] });
    } else {
      return;
    }
    event.preventDefault();
  }
}

new App().start();
