/**
 * - 'healthy': no attempt has failed or been overdue since the endpoint last served one.
 * - 'suspect': one has.
 * - 'silent': in addition, another endpoint has served a call that this one received first.
 */
type State = 'healthy' | 'suspect' | 'silent';

/** Health is what recent attempts have shown about one endpoint. */
export class Health {
  #state: State = 'healthy';
  #servedAt = -Infinity;
  #suspectedAt = 0;

  get state(): State {
    return this.#state;
  }

  get servedAt(): number {
    return this.#servedAt;
  }

  get unhealthyMs(): number {
    return this.#state === 'healthy' ? 0 : performance.now() - this.#suspectedAt;
  }

  /** Records that the endpoint has returned a result or a definite error. */
  served(): void {
    this.#state = 'healthy';
    this.#servedAt = performance.now();
  }

  suspect(): void {
    if (this.#state === 'healthy') {
      this.#state = 'suspect';
      this.#suspectedAt = performance.now();
    }
  }

  overtaken(): void {
    this.#state = 'silent';
  }
}
