// A watch is the stream in which a node reports changes of leases. It consists of server-sent
// events, which are read with fetch, because an EventSource cannot send an authentication token.
//
// Each message has lease events, the cluster time (now_ms), and a "position" in the cluster's log.
// After a disconnect, the watch resumes from its last position, and the node replays what was
// missed.
import { get, identity, query, Rejection, rejectionOf } from './api.js';

/** The silence after which a connection counts as dead. A message is due every 5 seconds. */
const SILENCE_MS = 10_000;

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

/** The connection is open, but nothing has arrived for SILENCE_MS. */
export class Silence extends Error {}

/** Yields the events of a stream as {type, id, data}. */
async function* eventsOf(body) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  let event = { type: 'message', id: undefined, data: '' };
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const lines = (rest + chunk.value).split('\n');
    rest = lines.pop(); // an incomplete line
    for (const line of lines) {
      // A line is "FIELD: TEXT", and an empty one ends the event.
      const [, field, text] = /^([^:]*):? ?(.*)$/s.exec(line);
      if (field === 'data') {
        event.data += text;
      } else if (field === 'event') {
        event.type = text;
      } else if (field === 'id') {
        event.id = text;
      } else if (line === '') {
        if (event.data !== '') yield event;
        event = { type: 'message', id: undefined, data: '' };
      }
    }
  }
}

/**
 * A watch that reconnects until it is closed. It calls onMessage(message, isCurrent) for each
 * message; isCurrent is false while it catches up after an interruption. On failure it calls
 * onInterrupted(error) with a Rejection, a Silence, the error of fetch, or null if the node ended
 * the stream. After a final rejection it waits for restart.
 */
export class Watch {
  #parameters;
  #handlers;
  #position = '';
  #connection = new AbortController();
  #isClosed = false;
  #wake = () => {}; // ends the current #sleep
  #hideTimer = 0;
  #onVisibilityChange = () => {
    clearTimeout(this.#hideTimer);
    if (document.hidden) {
      this.#hideTimer = setTimeout(() => this.#connection.abort('hidden'), HIDDEN_MS);
    } else this.restart(); // messages buffered while the tab slept are stale
  };

  /** position is where to resume; empty to start now. */
  constructor(parameters, handlers, position = '') {
    this.#parameters = parameters;
    this.#handlers = handlers;
    this.#position = position;
    document.addEventListener('visibilitychange', this.#onVisibilityChange);
    this.#run();
  }

  /** Reconnects and resumes, optionally with changed parameters. */
  restart(parameters = {}) {
    this.#parameters = { ...this.#parameters, ...parameters };
    this.#connection.abort('restarted');
    this.#wake();
  }

  close() {
    this.#isClosed = true;
    clearTimeout(this.#hideTimer);
    document.removeEventListener('visibilitychange', this.#onVisibilityChange);
    this.restart(); // wakes #run, which then ends
  }

  /**
   * Connects again and again, until the watch is closed. What follows a connection depends on the
   * reason with which it was aborted, or else on its error:
   *
   *   'restarted'        Reconnect at once.
   *   'hidden'           Wait for restart(), which is called when the tab is visible again.
   *   a final Rejection  Report it, and wait for restart(), since a retry would fail too.
   *   anything else      Report it, and reconnect after a backoff.
   */
  async #run() {
    let attempts = 0;
    while (!this.#isClosed) {
      this.#connection = new AbortController();
      const { signal } = this.#connection;
      let error = null;
      try {
        await this.#readConnection(signal, () => {
          attempts = 0;
        });
      } catch (e) {
        error = signal.reason instanceof Silence ? signal.reason : e;
      }
      if (signal.reason === 'restarted') continue;
      if (signal.reason !== 'hidden') this.#handlers.onInterrupted(error);

      const needsRestart =
        signal.reason === 'hidden' || (error instanceof Rejection && error.isFinal);
      if (needsRestart) {
        await this.#sleep(null);
      } else {
        const backoff = Math.min(MIN_BACKOFF_MS * 2 ** attempts, MAX_BACKOFF_MS);
        attempts++;
        await this.#sleep(backoff);
      }
    }
  }

  /** Waits for ms (forever if null), or until restart. */
  #sleep(ms) {
    return new Promise((resolve) => {
      this.#wake = resolve;
      if (ms !== null) setTimeout(resolve, ms);
    });
  }

  /** Follows one connection to its end, and calls onProgress after each message. */
  async #readConnection(signal, onProgress) {
    let silenceTimer;
    let heardAt;
    const resetSilence = () => {
      heardAt = Date.now();
      clearTimeout(silenceTimer);
      silenceTimer = setTimeout(
        () => this.#connection.abort(new Silence('The node is not responding.')),
        SILENCE_MS,
      );
    };
    resetSilence();
    try {
      // A resumed watch replays old events first. It has caught up when it reaches this time.
      const caughtUpAtMs = this.#position === '' ? 0 : (await this.#clusterClock()) - CLOCK_LAG_MS;
      let isCurrent = false;
      const url = query('v1/watch', { ...this.#parameters, after: this.#position });
      const response = await fetch(url, { headers: identity(), cache: 'no-store', signal });
      if (!response.ok) throw await rejectionOf(response);

      for await (const event of eventsOf(response.body)) {
        // The silence timer does not run while the computer sleeps. A message that was buffered
        // before the sleep would then pass for a fresh one, so check the wall clock too.
        if (Date.now() - heardAt > SILENCE_MS) this.restart();
        if (signal.aborted) return;
        resetSilence();

        const message = JSON.parse(event.data);
        if (event.type === 'failure') throw new Rejection(503, message.error);
        if (event.id !== undefined) this.#position = event.id;
        // A message without a position is one part of a longer update, and proves nothing. One
        // without events means that there is nothing left to replay.
        if (!isCurrent && message.position !== '') {
          isCurrent = message.now_ms >= caughtUpAtMs || message.events.length === 0;
        }
        this.#handlers.onMessage(message, isCurrent);
        onProgress();
      }
    } finally {
      clearTimeout(silenceTimer);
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
