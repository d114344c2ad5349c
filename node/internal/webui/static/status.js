import {
  get,
  hasAccess,
  isDenial,
  reportAccess,
  reportAccessChange,
  reportIfDenied,
} from './api.js';
import { ClusterClock } from './clock.js';
import { isUp } from './health.js';

/** The status polling interval after an error, or while there is no leader. */
const STATUS_RETRY_MS = 1000;

/** Returns the digests of the members' policies, as a string to compare. */
const policiesOf = ({ members }) => members.map((member) => member.policy).join();

/**
 * Polls the cluster's status every handlers.intervalMs(), while the tab is visible. It calls
 * handlers.onReplaced(before, after) for each status but the first, and handlers.onRead() after
 * each attempt.
 */
export class StatusPoller {
  latest = null; // the latest status that was read
  error = null; // of the latest attempt
  clock = new ClusterClock();
  priorities = new Map(); // the last known one of each member, because only one that is up reports it
  #handlers;
  #timer = 0;
  #isClosed = false;
  #wasDenied = false; // since the latest status

  constructor(handlers) {
    this.#handlers = handlers;
  }

  /** Stops polling, and ignores the responses that are still to come. */
  close() {
    this.#isClosed = true;
    clearTimeout(this.#timer);
  }

  /** Reads the cluster's status now, and schedules the next read. */
  async read() {
    clearTimeout(this.#timer);
    const before = this.latest;
    try {
      this.latest = await get('v1/status');
      if (this.#isClosed) return;
      reportAccess();
      const hasNewPolicy = before !== null && policiesOf(before) !== policiesOf(this.latest);
      if (this.#wasDenied || hasNewPolicy) reportAccessChange();
      this.#wasDenied = false;
      this.clock.set(this.latest.now_ms);
      this.error = null;
      for (const m of this.latest.members.filter(isUp)) this.priorities.set(m.id, m.priority);
      if (before !== null) this.#handlers.onReplaced(before, this.latest);
    } catch (error) {
      this.error = error;
      this.#wasDenied ||= isDenial(error);
      if (hasAccess() && !this.#isClosed) reportIfDenied(error);
    }
    if (this.#isClosed) return;
    clearTimeout(this.#timer); // another call may have set it during the await
    const hasLeader = this.error === null && this.latest.leader !== '';
    const delay = hasLeader ? this.#handlers.intervalMs() : STATUS_RETRY_MS;
    this.#timer = setTimeout(() => {
      if (!document.hidden) this.read();
    }, delay);

    this.#handlers.onRead();
  }
}
