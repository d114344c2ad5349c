// A watch is the stream in which a node reports changes of leases. It consists of server-sent
// events, which are read with fetch, because an EventSource cannot send an authentication token.
//
// Each message has lease events, the cluster time (now_ms), and a "position" in the cluster's log.
// After a disconnect, the watch resumes from its last position, and the node replays what was
// missed.
import { Rejection, access, calls, get, identity, query, rejectionOf } from './api.js';
import { DENIED_MS } from './polled.js';
import { eventsOf } from './sse.js';
import { Silence, Watchdog } from './watchdog.js';
import { ENDED, failedWith } from './watchstate.js';

/** The initial and maximum backoff. */
const MIN_BACKOFF_MS = 250;
const MAX_BACKOFF_MS = 2000;

/**
 * How far the time in an up-to-date message can be behind the leader's clock. That time comes from
 * the log, to which the leader writes its clock at least this often while leases are held.
 */
const CLOCK_LAG_MS = 2000;

/**
 * How long a hidden tab continues to watch. A browser allows 6 connections per host and each watch
 * takes one, so hidden tabs could block the visible one.
 */
const HIDDEN_MS = 10_000;

/** The reasons with which a watch aborts its own connection. Neither is a failure. */
const RESTARTED = 'restarted';
const HIDDEN = 'hidden';

/** Whether a message shows that the replay of missed events has reached the cluster time atMs. */
function endsReplay(message, atMs) {
  // A message without a position is one part of a longer update, and proves nothing.
  if (message.position === '') return false;
  return message.now_ms >= atMs || message.events.length === 0;
}

/**
 * A watch that reconnects until it is closed. It calls onMessage(message, isCurrent) for each
 * message; isCurrent is false while it catches up after an interruption. On failure it calls
 * onInterrupted({kind, error}). After a final rejection it waits for DENIED_MS, or until access
 * changes.
 */
export class Watch {
  #parameters;
  #handlers;
  #position = '';
  #connection = new AbortController();
  #isClosed = false;
  #wake = () => {}; // ends the wait between two connections
  #failures = 0; // since the latest message
  #hideTimer = 0;
  #canYield = false; // whether it has caught up, so that reconnecting loses no progress
  // The browser gives the connection to the calls that wait, and this watch resumes after them.
  #yieldConnection = () => {
    if (this.#canYield) this.restart();
  };
  #onAccessChange = () => {
    if (!document.hidden) this.#wake();
  };
  #onVisibilityChange = () => {
    clearTimeout(this.#hideTimer);
    if (document.hidden) {
      this.#hideTimer = setTimeout(() => this.#connection.abort(HIDDEN), HIDDEN_MS);
    } else this.restart(); // messages buffered while the tab slept are stale
  };

  /** position is where to resume; empty to start now. */
  constructor(parameters, handlers, position = '') {
    this.#parameters = parameters;
    this.#handlers = handlers;
    this.#position = position;
    document.addEventListener('visibilitychange', this.#onVisibilityChange);
    calls.addEventListener('stuck', this.#yieldConnection);
    access.addEventListener('changed', this.#onAccessChange);
    this.#run();
  }

  /** Reconnects and resumes, optionally with changed parameters. */
  restart(parameters = {}) {
    this.#parameters = { ...this.#parameters, ...parameters };
    this.#interruptRun();
  }

  close() {
    this.#isClosed = true;
    clearTimeout(this.#hideTimer);
    access.removeEventListener('changed', this.#onAccessChange);
    calls.removeEventListener('stuck', this.#yieldConnection);
    document.removeEventListener('visibilitychange', this.#onVisibilityChange);
    this.#interruptRun();
  }

  /** Sends #run back to the top of its loop, whether it is reading or waiting. */
  #interruptRun() {
    this.#connection.abort(RESTARTED);
    this.#wake();
  }

  /** Connects again and again, until the watch is closed. */
  async #run() {
    while (!this.#isClosed) {
      this.#connection = new AbortController();
      const { signal } = this.#connection;
      const state = await this.#readConnection(signal);
      if (signal.reason === RESTARTED) continue;
      if (signal.reason === HIDDEN) {
        await this.#untilWoken();
        continue;
      }

      this.#handlers.onInterrupted(state);
      if (state.kind === 'rejected' && state.error.isFinal) {
        const timer = setTimeout(this.#onAccessChange, DENIED_MS); // the status does not show every change
        await this.#untilWoken();
        clearTimeout(timer);
      } else {
        await this.#backOff();
      }
    }
  }

  #untilWoken() {
    return new Promise((resolve) => {
      this.#wake = resolve;
    });
  }

  #backOff() {
    const woken = this.#untilWoken();
    setTimeout(this.#wake, Math.min(MIN_BACKOFF_MS * 2 ** this.#failures, MAX_BACKOFF_MS));
    this.#failures++;
    return woken;
  }

  /** Follows one connection to its end, and returns the state in which that leaves the watch. */
  async #readConnection(signal) {
    const watchdog = new Watchdog(this.#connection);
    try {
      // A resumed watch replays old events first. It has caught up when it reaches this time.
      const caughtUpAtMs = this.#position === '' ? 0 : (await this.#clusterClock()) - CLOCK_LAG_MS;
      let isCurrent = false;
      const url = query('v1/watch', { ...this.#parameters, after: this.#position });
      const response = await fetch(url, { headers: identity(), cache: 'no-store', signal });
      if (!response.ok) throw await rejectionOf(response);

      for await (const event of eventsOf(response.body)) {
        // A message that was buffered before the computer slept must not pass for a fresh one.
        if (watchdog.hasOverslept) this.restart();
        if (signal.aborted) break;
        watchdog.heard();

        const message = JSON.parse(event.data);
        if (event.type === 'failure') throw new Rejection(503, message.error);
        if (event.id !== undefined) this.#position = event.id;
        isCurrent ||= endsReplay(message, caughtUpAtMs);
        this.#canYield = isCurrent && message.position !== '';
        this.#handlers.onMessage(message, isCurrent);
        this.#failures = 0;
      }
      return ENDED;
    } catch (error) {
      return failedWith(signal.reason instanceof Silence ? signal.reason : error);
    } finally {
      this.#canYield = false;
      watchdog.stop();
    }
  }

  /**
   * Returns the leader's cluster clock. Every read reports it, so this makes a small one, of keys
   * that the user has permission to watch.
   */
  async #clusterClock() {
    const { key = '', prefix = '' } = this.#parameters;
    const result =
      key === ''
        ? await get('v1/leases', { prefix, page_size: 1 })
        : await get('v1/lease', { key });
    return result.now_ms;
  }
}
