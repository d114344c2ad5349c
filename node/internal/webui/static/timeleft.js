// How much time a lease has left, and how that is shown.
//
// A row is one lease of a Leases object. These fields matter here (times are in milliseconds):
//
//   until      The lease's own expiry. An attached lease lasts until its session's, if later.
//   ttl        The lease's TTL, or 0 if unknown.
//   session    The ID of the session that it is attached to, or NO_SESSION if it is standalone.
//   isRenewed  Whether its latest event was a renewal. Renewing a session causes no event.
//   endedAt    Set once the lease is over.
//
// leases.sessionOf(row) is undefined for a standalone lease, but also if the page does not know the
// session, for example because it has expired or is newer than the latest poll of the sessions.
import { bar, setBar } from './cells.js';
import { h, setText } from './dom.js';
import { duration } from './format.js';
import { NO_SESSION } from './leaserows.js';
import { OVERDUE_SHARE } from './sessions.js';

/**
 * If the page has not seen a lease being renewed, it counts as expiring with this much time left.
 */
const SOON_MS = 3000;

/**
 * Whether a lease is running out, because it was evicted or its renewal is overdue. Holders renew
 * after a third of the TTL, so a renewal is overdue when less than half (OVERDUE_SHARE) is left.
 */
export function isExpiring(leases, row) {
  if (row.endedAt !== undefined) return false;
  if (row.evicted) return true;
  if (row.isReleased) return false; // no renewal is due
  const session = leases.sessionOf(row);
  if (session === undefined) return isExpiringByItself(leases, row);

  // The session may have been renewed since it was polled. So judge it by the time that was left at
  // the poll (atMs), and not now.
  const expiry = Math.max(row.until, session.until);
  const leftAtPoll = expiry - session.atMs;
  return leftAtPoll < session.ttl * OVERDUE_SHARE;
}

/** isExpiring for a lease without a known session. */
function isExpiringByItself(leases, row) {
  const left = leases.left(row);
  if (left === null) return false;
  if (lacksTtl(row)) leases.ttls.want(row);
  const isOverdue = left < row.ttl * OVERDUE_SHARE;
  const endsSoonUnrenewed = !row.isRenewed && left < SOON_MS;
  return isOverdue || endsSoonUnrenewed;
}

const lacksTtl = (row) => row.session === NO_SESSION && row.ttl === 0;

/** Whether the page knows too little about a held lease to rule out that it is expiring. */
export function isUnchecked(leases, row) {
  if (row.endedAt !== undefined || row.isReleased || isExpiring(leases, row)) return false;
  return leases.left(row) === null || lacksTtl(row);
}

/**
 * Returns {state, left, ttl} for a lease. left is null and ttl is 0 if unknown. The state is:
 *
 *   'free'       It has ended.
 *   'renewing'   Its renewals, or its session's, arrive on time.
 *   'held'       The time left is unknown.
 *   'countdown'  Otherwise.
 */
function statusOf(leases, row) {
  const left = leases.left(row);
  const session = leases.sessionOf(row);
  const ttl = session?.ttl ?? row.ttl;
  if (row.endedAt !== undefined) return { state: 'free', left, ttl };

  const isStandalone = row.session === NO_SESSION;
  const hasKnownSession = session !== undefined;
  const isKeptAlive = isStandalone ? row.isRenewed : hasKnownSession;
  if (isKeptAlive && !row.isReleased && !isExpiring(leases, row))
    return { state: 'renewing', left, ttl };
  return { state: left === null ? 'held' : 'countdown', left, ttl };
}

function textOf({ state, left, ttl }, row) {
  if (state === 'free') return 'free';
  if (row.isReleased) return left === null ? 'released' : `released, ${duration(left)}`;
  const prefix = row.evicted ? 'evicted, ' : '';
  if (state === 'renewing') return `${prefix}renewing, TTL ${duration(ttl)}`;
  if (state === 'held') return `${prefix}held`;
  return prefix + duration(left);
}

function drawBar(element, { state, left, ttl }, row) {
  // A full bar stands for the TTL or, if that is unknown, the time left when it was first drawn.
  row.longest = Math.max(row.longest ?? 1, ttl, left ?? 0);
  element.hidden = left === null;
  setBar(element, state === 'renewing' ? 1 : (left ?? 0) / row.longest);
}

/** A table cell for the time left. Its bar stays full while renewals arrive on time. */
export const leftCell = (getLeases) => ({
  make: (cell) => cell.append(bar(), h('span', {})),
  fill(cell, row) {
    const status = statusOf(getLeases(), row);
    drawBar(cell.firstChild, status, row);
    setText(cell.lastChild, textOf(status, row));
  },
});
