/** The silence after which a connection counts as dead. A message is due every 5 seconds. */
const SILENCE_MS = 10_000;

/** The connection is open, but nothing has arrived for SILENCE_MS. */
export class Silence extends Error {}

/** Aborts a connection with a Silence, unless heard() is called regularly. */
export class Watchdog {
  #connection;
  #timer = 0;
  #heardAt = 0;

  /** connection is an AbortController. */
  constructor(connection) {
    this.#connection = connection;
    this.heard();
  }

  heard() {
    this.#heardAt = Date.now();
    clearTimeout(this.#timer);
    this.#timer = setTimeout(
      () => this.#connection.abort(new Silence('The node is not responding.')),
      SILENCE_MS,
    );
  }

  /** Whether the timer should have fired. It does not run while the computer sleeps. */
  get hasOverslept() {
    return Date.now() - this.#heardAt > SILENCE_MS;
  }

  stop() {
    clearTimeout(this.#timer);
  }
}
