// The page's header: the age of the data, the cluster's health, and the links to the views.
import { query } from './api.js';
import { byId, h, replaceIfChanged, setText } from './dom.js';
import { counted, duration } from './format.js';
import { isUp, leaderlessText } from './health.js';

function ageText(ms) {
  if (ms === Infinity) return 'no data yet';
  if (ms > 60_000) return `${duration(ms)} old`;
  return `${Math.floor(ms / 1000)} s old`;
}

/** Shows the age of the oldest data on the page. watches are the Leases that the view displays. */
export function showFreshness(watches, status) {
  const clocks = watches.map(({ clock }) => clock);
  document.body.classList.toggle(
    'stale',
    clocks.some((clock) => clock.isStale),
  );
  if (status.latest !== null) clocks.push(status.clock);
  const isStale =
    clocks.some((clock) => clock.isStale) ||
    watches.some(({ watchState }) => watchState.kind !== 'working');

  const element = byId('freshness');
  element.className = isStale ? 'freshness stale' : 'freshness';
  setText(element, ageText(Math.max(...clocks.map((clock) => clock.age))));
  element.title = 'Age of the displayed data';
}

/** Shows the cluster's health, from a StatusPoller. */
export function showSummary({ latest: status, clock, error }) {
  const summary = byId('summary');
  if (status === null) {
    replaceIfChanged(summary, '', () => []);
    return;
  }
  summary.classList.toggle('old', error !== null || clock.isStale);
  if (clock.isStale) {
    replaceIfChanged(summary, 'stale', () => [h('span', {}, 'cluster status unknown')]);
    return;
  }

  const { leader, members, keys } = status;
  const counts = (m) => (leader === '' ? isUp(m) : m.healthy);
  const nodes = `${members.filter(counts).length} of ${members.length} nodes`;
  const texts =
    leader === '' ? [`${nodes} up`, leaderlessText(status)] : [nodes, `leader ${leader}`];
  const healthClass = members.every((m) => m.healthy) ? '' : 'degraded';
  const dot = (m) => h('i', { class: counts(m) ? '' : 'down', title: m.id });

  const signature = JSON.stringify([
    texts,
    healthClass,
    members.map((m) => [m.id, counts(m)]),
    keys,
  ]);
  replaceIfChanged(summary, signature, () => [
    h('span', { class: 'dots', 'aria-hidden': 'true' }, members.map(dot)),
    h('span', { class: healthClass }, texts[0]),
    h('span', {}, texts[1]),
    h('span', { class: 'keys' }, counted(keys, 'key')),
  ]);
}

/**
 * Highlights the current view. Links preserve the prefix, because the user may have no
 * permission outside it.
 */
export function showLinks(view, prefix) {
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
