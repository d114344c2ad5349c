// A watch: server-sent events, read with fetch, because an EventSource cannot send a token.
import { get, identity, query, Rejection, rejectionOf } from './api.js';

/** A message comes every 5 seconds at least. Without one for so long, the connection is dead. */
const SILENCE_MS = 10_000;

/** How long until the next try, at first and at most. */
const RETRY_MS = [250, 2000];

/** The leader writes the cluster clock into the log at least so often while leases are held. */
const TICK_MS = 2000;

/**
 * How long a page that nobody sees goes on watching. A browser has 6 connections to a host, and
 * each watch takes one: hidden tabs would have the visible one wait.
 */
const HIDDEN_MS = 10_000;

/** Nothing has come for SILENCE_MS, although the connection has not failed. */
export class Silence extends Error {}

/** Yields the events of a stream as {type, id, data}. */
async function* eventsOf(body) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  let event = { type: 'message', id: undefined, data: '' };
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const lines = (rest + chunk.value).split('\n');
    rest = lines.pop();
    for (const line of lines) {
      const [, field, text] = /^([^:]*):? ?(.*)$/s.exec(line);
      if (field === 'data') event.data += text;
      else if (field === 'event') event.type = text;
      else if (field === 'id') event.id = text;
      else if (line === '') {
        if (event.data !== '') yield event;
        event = { type: 'message', id: undefined, data: '' };
      }
    }
  }
}

/**
 * Watches until close, through the loss of connections, leaders and nodes.
 *
 * It calls onMessage(message, isCurrent) with each message: isCurrent is false while the watch
 * catches up with what has happened since it was interrupted. It calls onInterrupted(error) when
 * the watch does not work, with a Rejection, a Silence, the error of fetch, or null if the node has
 * ended it. After a rejection that is final it does not try again; restart does.
 */
export class Watch {
  #parameters;
  #handlers;
  #position = '';
  #connection = new AbortController();
  #isClosed = false;
  #wake = () => {};
  #hideTimer = 0;
  #followVisibility = () => {
    clearTimeout(this.#hideTimer);
    if (document.hidden) this.#hideTimer = setTimeout(() => this.#connection.abort('hidden'), HIDDEN_MS);
    else this.restart(); // what waits in the connection of a tab that has slept is old
  };

  /** position is that of an earlier watch to go on after; empty to begin now. */
  constructor(parameters, handlers, position = '') {
    this.#parameters = parameters;
    this.#handlers = handlers;
    this.#position = position;
    document.addEventListener('visibilitychange', this.#followVisibility);
    this.#run();
  }

  /** Connects again, and goes on where it was; with other parameters if some are given. */
  restart(parameters = {}) {
    this.#parameters = { ...this.#parameters, ...parameters };
    this.#connection.abort('restarted');
    this.#wake();
  }

  close() {
    this.#isClosed = true;
    clearTimeout(this.#hideTimer);
    document.removeEventListener('visibilitychange', this.#followVisibility);
    this.restart();
  }

  async #run() {
    let tries = 0;
    while (!this.#isClosed) {
      this.#connection = new AbortController();
      const { signal } = this.#connection;
      let error = null;
      try {
        await this.#follow(signal, () => { tries = 0; });
      } catch (e) {
        error = signal.reason instanceof Silence ? signal.reason : e;
      }
      if (signal.reason === 'restarted') continue;
      if (signal.reason !== 'hidden') this.#handlers.onInterrupted(error);
      const waits = signal.reason === 'hidden' || (error instanceof Rejection && error.isFinal);
      await this.#pause(waits ? null : Math.min(RETRY_MS[0] * 2 ** tries++, RETRY_MS[1]));
    }
  }

  /** Waits for so long, or for restart. */
  #pause(ms) {
    return new Promise((resolve) => {
      this.#wake = resolve;
      if (ms !== null) setTimeout(resolve, ms);
    });
  }

  /** Follows one connection to its end. */
  async #follow(signal, onFirst) {
    let silence;
    let heardAt;
    const listen = () => {
      heardAt = Date.now();
      clearTimeout(silence);
      silence = setTimeout(() => this.#connection.abort(new Silence('Nothing comes from the node.')), SILENCE_MS);
    };
    listen();
    try {
      const present = this.#position === '' ? 0 : await this.#clusterClock() - TICK_MS;
      let isCurrent = false;
      const url = query('v1/watch', { ...this.#parameters, after: this.#position });
      const response = await fetch(url, { headers: identity(), cache: 'no-store', signal });
      if (!response.ok) throw await rejectionOf(response);
      for await (const event of eventsOf(response.body)) {
        // Timers stand still while a machine sleeps. What has waited in the connection is old then.
        if (Date.now() - heardAt > SILENCE_MS) this.restart();
        if (signal.aborted) return;
        listen();
        const message = JSON.parse(event.data);
        if (event.type === 'failure') throw new Rejection(503, message.error);
        if (event.id !== undefined) this.#position = event.id;
        isCurrent ||= message.position !== '' && (message.now_ms >= present || message.events.length === 0);
        this.#handlers.onMessage(message, isCurrent);
        onFirst();
      }
    } finally {
      clearTimeout(silence);
    }
  }

  /** The cluster clock, read from the leader. */
  async #clusterClock() {
    const { key = '', prefix = '' } = this.#parameters;
    const answer = key === '' ? await get('v1/leases', { prefix, page_size: 1 }) : await get('v1/lease', { key });
    return answer.now_ms;
  }
}
