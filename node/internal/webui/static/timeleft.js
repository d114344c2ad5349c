// How much time a lease has left, and how that is shown. A row is one lease of a Leases object.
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
  const session = leases.sessionOf(row);
  // Sessions are polled, and this one may have been renewed since. So judge it by the time that it
  // had left at the poll (atMs), and not now.
  if (session !== undefined) {
    return Math.max(row.until, session.until) - session.atMs < session.ttl * OVERDUE_SHARE;
  }
  const left = leases.left(row);
  if (row.endedAt !== undefined || left === null) return false;
  const threshold = Math.max(row.ttl * OVERDUE_SHARE, row.isRenewed ? 0 : SOON_MS);
  return row.evicted || left < threshold;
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

  const isRenewed = row.session === NO_SESSION ? row.isRenewed : session !== undefined;
  if (isRenewed && !isExpiring(leases, row)) return { state: 'renewing', left, ttl };
  return { state: left === null ? 'held' : 'countdown', left, ttl };
}

function textOf({ state, left, ttl }, row) {
  if (state === 'free') return 'free';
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

/** A table cell for the time left. Only the leases that are running out move. */
export const leftCell = (getLeases) => ({
  make: (cell) => cell.append(bar(), h('span', {})),
  fill(cell, row) {
    const status = statusOf(getLeases(), row);
    drawBar(cell.firstChild, status, row);
    setText(cell.lastChild, textOf(status, row));
  },
});
