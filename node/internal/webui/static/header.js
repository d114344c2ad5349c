// The page's header: the age of the data, the cluster's health, and the links to the views.
import { query } from './api.js';
import { byId, h, replaceIfChanged, setText } from './dom.js';
import { counted, duration } from './format.js';

function ageText(ms) {
  if (ms === Infinity) return 'no data yet';
  if (ms > 60_000) return `${duration(ms)} old`;
  return `${Math.floor(ms / 1000)} s old`;
}

export function showFreshness({ clock, watchState }) {
  const element = byId('freshness');
  const isStale = clock.isStale || watchState.kind !== 'working';
  element.className = isStale ? 'freshness stale' : 'freshness';
  document.body.classList.toggle('stale', clock.isStale);
  setText(element, ageText(clock.age));
  element.title = 'Age of the displayed data';
}

export function showSummary(status) {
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
