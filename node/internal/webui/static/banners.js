// The banners above the view. status is the cluster's latest status, or null before the first.
import { Rejection } from './api.js';
import { byId, h, replaceIfChanged, setText } from './dom.js';
import { duration } from './format.js';

/** Warns, in every view, that a restore keeps the cluster from granting leases. */
export function showRestore(status) {
  if (status === null) return;
  // A finished restore is followed by a "hold-off", in which the old cluster's leases expire.
  const { restoring, hold_off_ms: left } = status;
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
function troubleText({ clock, watchState }, status) {
  const notResponding = 'This node is not responding. Try another node:';
  switch (watchState.kind) {
    case 'working': {
      const isLoading = clock.age === Infinity;
      return clock.isStale && !isLoading ? notResponding : '';
    }
    case 'silent':
      return 'No events are arriving: the node is not responding, or a proxy buffers /v1/watch. Try another node:';
    case 'rejected':
      return rejectionText(watchState.error, status);
    default:
      return notResponding;
  }
}

function rejectionText(rejection, status) {
  if (rejection.status === 403) {
    return `${rejection.message}. Enter a prefix that you have permission to read.`;
  }
  if (rejection.isFinal) return rejection.message;
  return status?.leader
    ? 'This node is unavailable. Retrying automatically.'
    : 'The cluster has no leader. Retrying automatically.';
}

/** Links to this page on the other last known nodes. */
function otherPages(status) {
  const others = (status?.members ?? []).filter(
    (m) => m.api_addr !== '' && m.api_addr !== location.host && m.healthy,
  );
  return others.map((m) =>
    h('a', { href: `${location.protocol}//${m.api_addr}/${location.hash}` }, m.id),
  );
}

/** Shows the banner that says why the data is stale, and what the user can do. */
export function showTrouble({ leases, status, statusError, onEnterToken }) {
  const trouble = troubleText(leases, status);
  const { watchState } = leases;
  const needsToken = [watchState.error, statusError].some(
    (error) => error instanceof Rejection && error.needsToken,
  );
  const banner = byId('trouble');
  replaceIfChanged(banner, JSON.stringify([trouble, needsToken]), () => {
    if (trouble === '') return [];
    return [
      h('span', {}, trouble),
      watchState.kind === 'rejected' ? null : otherPages(status),
      h('span', { class: 'age', 'aria-live': 'off' }),
      needsToken ? h('button', { type: 'button', click: onEnterToken }, 'Enter token…') : null,
    ];
  });

  const { age } = leases.clock;
  if (trouble !== '') {
    const text = age === Infinity ? '' : `This data is ${duration(age)} old.`;
    setText(banner.querySelector('.age'), text);
  }
}
