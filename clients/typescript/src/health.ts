import { realTime } from './realtime.js';

/**
 * How well an endpoint responds. An "attempt" is one request to one endpoint. The endpoint "serves"
 * it by returning a result or a definite error, which makes the endpoint healthy again.
 *
 * - 'healthy': nothing has gone wrong since the endpoint last served an attempt.
 * - 'suspect': an attempt has failed, or has taken too long.
 * - 'silent': it was suspect, and then another endpoint served a call that this one got first.
 */
type State = 'healthy' | 'suspect' | 'silent';

/** Health is what recent attempts have shown about one endpoint. */
export class Health {
  /** The earliest time for the next new connection. */
  redialAt = -Infinity;
  #state: State = 'healthy';
  #suspectedAt = 0;

  get state(): State {
    return this.#state;
  }

  get unhealthyMs(): number {
    return this.#state === 'healthy' ? 0 : realTime.now() - this.#suspectedAt;
  }

  /** Records that the endpoint has returned a result or a definite error. */
  served(): void {
    this.#state = 'healthy';
  }

  /** Records that an attempt has failed, or has taken too long. */
  suspect(): void {
    if (this.#state === 'healthy') {
      this.#state = 'suspect';
      this.#suspectedAt = realTime.now();
    }
  }

  /** Records that another endpoint has served a call that this one received first. */
  overtaken(): void {
    this.#state = 'silent';
  }
}
