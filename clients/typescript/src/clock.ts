import { builtin, nodeProcess } from './node.js';
import { realTime } from './realtime.js';

/** A monotonic clock in milliseconds. Only differences between readings are meaningful. */
export type Clock = () => number;

/** Smaller wall clock jumps are treated as corrections, not as a suspend. */
const sleepMs = 250;

/**
 * Returns a clock that includes time spent suspended, where that is detectable.
 *
 * `performance.now()` stops during a suspend in Node.js on Linux and in some browsers, so expired
 * leases would appear valid afterward. In Node.js the system uptime corrects for this. In browsers,
 * a forward jump of the wall clock counts as a suspend, so setting the clock forward fences leases
 * early.
 */
export function systemClock(): Clock {
  const fine = () => realTime.now();
  const os = builtin('node:os');
  if (!os) {
    return withWallClock(fine, () => realTime.wallNow());
  }
  if (nodeProcess().platform === 'darwin') {
    // On macOS performance.now() includes sleep, and the time since boot follows the wall clock.
    return fine;
  }
  return withUptime(fine, () => os.uptime() * 1000);
}

/**
 * Combines `fine`, which is precise but stops in a suspend, with `uptime`, which is coarse but does
 * not. The result follows `fine`, and jumps ahead whenever `uptime` gains on it. The error after a
 * suspend is at most the resolution of `uptime`, 10 ms on Linux.
 *
 * For example, `uptime` is 5,000 ms ahead of `fine`. After a suspend of a minute, it is 65,000 ms
 * ahead, so the result jumps by 60,000 ms.
 */
export function withUptime(fine: Clock, uptime: Clock): Clock {
  let ahead = -Infinity; // the largest lead of `uptime` over `fine` so far
  return () => {
    // Read `uptime` first. A pause between the reads then makes its lead look too small, which the
    // next reading corrects. A lead that is too large would stay, and hide a later suspend.
    const up = uptime();
    const now = fine();
    ahead = Math.max(ahead, up - now);
    return now + ahead;
  };
}

/** Returns `fine` plus the forward jumps of `wall`. */
export function withWallClock(fine: Clock, wall: Clock): Clock {
  let slept = 0;
  let last = wall() - fine();
  return () => {
    const now = fine();
    const difference = wall() - now;
    if (difference - last > sleepMs) {
      slept += difference - last;
    }
    last = difference;
    return now + slept;
  };
}
