import { realTime } from './realtime.js';
import type { Transport } from './transport.js';

/** Sorts before every reading of `realTime.now()`. */
const neverTried = -1;

/** One HTTP request to one endpoint. */
export interface Attempt {
  node: string;
  began: number;
  /** It has taken a token from the budget. */
  paid: boolean;
}

/**
 * Attempts records where a call has sent its request, and chooses where it goes next. A call can
 * have several attempts open, because it sends another if one takes longer than the "hedge delay".
 * It avoids two kinds of endpoint:
 *
 * - A "busy" endpoint already has an open attempt of this call.
 * - A "silent" endpoint has left a request unanswered that another endpoint then served.
 */
export class Attempts {
  readonly #transport: Transport;
  readonly #began = realTime.now();
  /** After that, there is no time to try every pooled connection, all of which may be dead. */
  readonly #patienceMs: number;
  /** The open attempts, each with a promise that resolves when its outcome has been handled. */
  readonly #open = new Map<Attempt, Promise<void>>();
  /** When each endpoint was last tried. */
  readonly #triedAt = new Map<string, number>();

  constructor(transport: Transport, timeoutMs: number) {
    this.#transport = transport;
    this.#patienceMs = timeoutMs / 4;
  }

  get open(): Iterable<Attempt> {
    return this.#open.keys();
  }

  get anySent(): boolean {
    return this.#triedAt.size > 0;
  }

  get openCount(): number {
    return this.#open.size;
  }

  started(attempt: Attempt, handled: Promise<void>): void {
    this.#triedAt.set(attempt.node, attempt.began);
    this.#open.set(attempt, handled);
  }

  ended(attempt: Attempt): void {
    this.#open.delete(attempt);
  }

  allHandled(): Promise<unknown> {
    return Promise.all(this.#open.values());
  }

  /**
   * The busy endpoints. The client replaces its connection pool when the connections seem dead, so
   * an attempt from before that makes no endpoint busy.
   */
  get #busyNodes(): string[] {
    return [...this.#open.keys()]
      .filter(({ began }) => began >= this.#transport.connections.replacedAt)
      .map(({ node }) => node);
  }

  /** Whether to use a new connection. If `node` is busy, no endpoint has responded. */
  distrustsPool(node: string): boolean {
    const busy = this.#busyNodes;
    const isLate = realTime.now() - this.#began >= this.#patienceMs;
    return busy.includes(node) || (busy.length > 0 && isLate);
  }

  /** Returns the endpoint that was tried least recently, or undefined if all are busy. */
  nextEndpoint(hedgeDelayMs: number): string | undefined {
    return this.#leastRecentFirst().find((node) => this.#isAvailable(node, hedgeDelayMs));
  }

  /** Like `nextEndpoint`, but takes a silent endpoint only if no other is available. */
  nextEndpointAvoidingSilent(hedgeDelayMs: number): string | undefined {
    const { endpoints } = this.#transport;
    const responsive = this.#leastRecentFirst().find(
      (node) => !endpoints.isSilent(node) && this.#isAvailable(node, hedgeDelayMs),
    );
    return responsive ?? this.nextEndpoint(hedgeDelayMs);
  }

  #leastRecentFirst(): string[] {
    const triedAt = (node: string) => this.#triedAt.get(node) ?? neverTried;
    return this.#transport.endpoints.byPreference.sort((a, b) => triedAt(a) - triedAt(b));
  }

  #isAvailable(node: string, hedgeDelayMs: number): boolean {
    if (!this.#busyNodes.includes(node)) {
      return true;
    }
    // A busy endpoint gets another attempt after a while. With HTTP/1.1, the new attempt needs its
    // own connection, which behind a load balancer may reach another node.
    const redialMs = Math.min(this.#transport.endpoints.redialMs, this.#patienceMs);
    return realTime.now() - this.#triedAt.get(node)! >= Math.max(redialMs, hedgeDelayMs);
  }
}
