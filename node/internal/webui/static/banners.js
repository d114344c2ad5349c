// The banners above the view. status is the cluster's latest status, or null before the first.
import { hasToken, isDenial } from './api.js';
import { byId, h, replaceIfChanged, setText } from './dom.js';
import { duration } from './format.js';
import { isUp, leaderlessText, votersOf } from './health.js';

/** Warns, in every view, that a restore keeps the cluster from granting leases. */
export function showRestore(status) {
  // A finished restore is followed by a "hold-off", in which the old cluster's leases expire.
  const { restoring, hold_off_ms: left } = status ?? {};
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

const NOT_RESPONDING = 'This node is not responding.';

/** Explains why a watch, a Leases, is stale; '' if it is not. */
function watchTrouble({ clock, watchState }, isNodeResponding, advice) {
  const stalled = isNodeResponding ? 'The leases are not being updated.' : NOT_RESPONDING;
  switch (watchState.kind) {
    case 'working': {
      const isLoading = clock.age === Infinity;
      return clock.isStale && !isLoading ? stalled : '';
    }
    case 'silent':
      return 'No events are arriving: the node is not responding, or a proxy buffers /v1/watch.';
    case 'rejected':
      return rejectionText(watchState.error, advice);
    default:
      return stalled;
  }
}

/** The advice for a view that has none of its own. Not every view has a field for the prefix. */
function prefixAdvice() {
  const action = byId('prefix') === null ? 'To see leases, open Leases and enter' : 'Enter';
  return `${action} a prefix that you have permission to read.`;
}

function rejectionText(rejection, advice = prefixAdvice()) {
  if (rejection.status === 403) return `${rejection.message}. ${advice}`;
  if (rejection.status === 401) {
    const problem = hasToken() ? 'The node has rejected your token' : 'You are not signed in';
    return `${problem} (${rejection.message}).`;
  }
  if (rejection.isFinal) return rejection.message;
  return `This node is unavailable (${rejection.message}). Retrying automatically.`;
}

function leaderlessTrouble(status) {
  const voters = votersOf(status);
  const lack = leaderlessText(status) === 'no quorum' ? 'no quorum and no leader' : 'no leader';
  return `This node is up, but has ${lack}: it reaches ${voters.filter(isUp).length} of ${voters.length} voters. Retrying automatically.`;
}

/** Returns {text, age, error} for the most important reason why data is stale, or null. */
function troubleOf(watches, { latest, clock, error }, advice) {
  const isNodeResponding = error === null && !clock.isStale;
  const troubles = watches
    .map((watch) => ({
      text: watchTrouble(watch, isNodeResponding, advice),
      age: watch.clock.age,
      error: watch.watchState.error,
    }))
    .filter(({ text }) => text !== '');
  if (isNodeResponding && latest.leader === '' && !troubles[0]?.error?.isFinal) {
    return { text: leaderlessTrouble(latest), age: watches[0].clock.age, error: null };
  }
  if (troubles.length > 0) return troubles[0];
  if (latest !== null && clock.isStale) {
    return { text: 'The cluster status is not being updated.', age: clock.age, error };
  }
  return null;
}

/** Returns [ID, URL] of this page on the other last known nodes. */
function otherPages(status) {
  return (status?.members ?? [])
    .filter((m) => m.healthy && m.api_addr !== location.host)
    .map((m) => [m.id, `${location.protocol}//${m.api_addr}/${location.hash}`]);
}

/**
 * Shows the banner that says why data is stale, and what the user can do. watches are the Leases
 * that the view displays, and status is the StatusPoller. advice says what the view needs if a
 * permission is missing.
 */
export function showTrouble({ watches, status, advice, onEnterToken }) {
  const trouble = troubleOf(watches, status, advice);
  const banner = byId('trouble');
  if (trouble === null) {
    replaceIfChanged(banner, '', () => []);
    return;
  }

  // The parts are updated one by one, so that a new text does not replace a control during a click.
  replaceIfChanged(banner, 'trouble', () => [
    h('span', {}),
    h('span', {}),
    h('span', { class: 'age', 'aria-live': 'off' }),
    h('button', { type: 'button', click: onEnterToken }, 'Enter token…'),
  ]);
  const [text, links, age, tokenButton] = banner.children;
  const pages = trouble.error?.isFinal ? [] : otherPages(status.latest);
  setText(text, trouble.text);
  replaceIfChanged(links, JSON.stringify(pages), () => [
    pages.length > 0 ? 'Try another node:' : null,
    pages.map(([id, href]) => h('a', { href }, id)),
  ]);
  setText(age, trouble.age === Infinity ? '' : `This data is ${duration(trouble.age)} old.`);
  tokenButton.hidden = !isDenial(trouble.error) && !isDenial(status.error);
}
