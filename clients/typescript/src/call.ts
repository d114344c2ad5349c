import {
  HeldError,
  InvalidError,
  LeaseError,
  LostError,
  OutcomeUnknownError,
  UnavailableError,
  WrongClusterError,
  isUnserved,
} from './errors.js';
import { Limit, settled } from './limit.js';
import { backoff, lingerHedgeMs, minAttemptMs } from './retry.js';
import { noResponseError, type Request, type Transport } from './transport.js';

const maxOpenAttempts = 8;
/** The maximum interval between reports of a delayed call. */
const maxReportMs = 2000;

/**
 * Sends a request until a node serves it or `limit` ends. It retries attempts that fail, and hedges
 * those that are slow. `renew` is called when a lease is lost that an earlier attempt may have been
 * granted: if it returns true, the request has a new ID and is sent again.
 */
export async function call<T>(
  transport: Transport,
  request: Request<T>,
  limit: Limit,
  renew?: () => boolean,
): Promise<T> {
  for (;;) {
    try {
      return await new Call(transport, request, limit).run();
    } catch (error) {
      if (!(request.unknown && error instanceof LostError && renew?.())) {
        throw error;
      }
      request.unknown = undefined;
    }
  }
}

/** Like `call`, for an acquire. It also retries rejections that have a retry delay. */
export async function pacedCall<T>(
  transport: Transport,
  request: Request<T>,
  limit: Limit,
  renew?: () => boolean,
): Promise<T> {
  for (let retried = false; ; retried = true) {
    const [outcome] = await Promise.allSettled([call(transport, request, limit, renew)]);
    if (retried && (outcome.status === 'fulfilled' || outcome.reason instanceof HeldError)) {
      transport.pacer.admitted();
    }
    if (outcome.status === 'fulfilled') {
      return outcome.value;
    }
    const rejection: unknown =
      outcome.reason instanceof OutcomeUnknownError ? outcome.reason.cause : outcome.reason;
    if (
      !(
        rejection instanceof LeaseError &&
        rejection.retryAfterMs > 0 &&
        (await transport.pacer.wait(rejection, limit.signal))
      )
    ) {
      throw outcome.reason;
    }
  }
}

interface Attempt {
  node: string;
  began: number;
}

/** Call runs the attempts of one request. They have no individual timeout, and the first success wins. */
class Call<T> {
  readonly #transport: Transport;
  readonly #request: Request<T>;
  readonly #limit: Limit;
  readonly #reportMs: number;
  readonly #began = performance.now();
  readonly #finished = new AbortController();
  /** Ends with the limit, or when the call has an outcome. */
  readonly #attempts: Limit;
  readonly #open = new Map<Attempt, Promise<void>>();
  /** When each endpoint was last tried. */
  readonly #tried = new Map<string, number>();
  readonly #foreign = new Map<string, WrongClusterError>();
  #timer: ReturnType<typeof setTimeout> | undefined;
  #failures = 0;
  /** The next attempt replaces one that failed. */
  #retrying = false;
  #latest: LeaseError | undefined;
  /** A node's definite error. Once it is set, no attempt starts. */
  #rejection: LeaseError | undefined;
  #success: { value: T } | undefined;

  constructor(transport: Transport, request: Request<T>, limit: Limit) {
    this.#transport = transport;
    this.#request = request;
    this.#limit = limit;
    this.#reportMs = Math.min(maxReportMs, Math.max(minAttemptMs, limit.leftMs / 3)); // before a short lease is fenced
    this.#attempts = new Limit(Infinity, limit.signal, this.#finished.signal);
  }

  async run(): Promise<T> {
    const reports = setInterval(() => this.#report(), this.#reportMs);
    this.#start(this.#transport.endpoints.current);
    this.#schedule(this.#hedgeDelay);
    await settled(new Promise(() => {}), this.#attempts.signal);
    await Promise.all(this.#open.values()); // canceled attempts can make the outcome unknown
    clearInterval(reports);
    clearTimeout(this.#timer);
    this.#attempts.end();
    if (this.#success) {
      return this.#success.value;
    }
    throw this.#rejection
      ? keepUnknown(this.#request, this.#rejection)
      : finalError(this.#request, this.#limit, this.#error!);
  }

  /** Makes a large batch repeat less: each unit adds a token to a hedge, and skips two steps of the backoff. */
  get #weight(): number {
    const renewals = this.#request.body?.['renewals'];
    return Array.isArray(renewals) ? Math.floor(renewals.length / 125) : 0;
  }

  get #hedgeDelay(): number {
    return this.#transport.hedges.delay(
      this.#limit.leftMs,
      this.#request.lingers ? lingerHedgeMs : undefined,
    );
  }

  /** The most informative error of the attempts that were not served. */
  get #error(): LeaseError | undefined {
    const mismatch = [...this.#foreign.values()].find(
      ({ expected }) => expected === this.#transport.identity.id,
    );
    return mismatch
      ? keepUnknown(this.#request, mismatch)
      : (this.#request.unknown ?? this.#latest);
  }

  #finish(): void {
    this.#finished.abort('the attempt was canceled');
  }

  #schedule(ms: number, step = () => this.#advance()): void {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(step, Math.ceil(ms));
  }

  /** Starts a retry or a hedge, if one is possible. */
  #advance(): void {
    const delay = this.#hedgeDelay;
    for (const { node, began } of this.#open.keys()) {
      if (!this.#retrying || performance.now() - began >= delay) {
        this.#transport.endpoints.overdue(node);
      }
    }
    // Half of the minimum, because timers are late.
    const node =
      this.#limit.leftMs >= minAttemptMs / 2 && this.#open.size < maxOpenAttempts
        ? this.#route(delay)
        : undefined;
    if (node) {
      this.#start(node);
    }
    this.#schedule(delay);
  }

  /** The endpoints with an open attempt on a connection that has not been replaced. */
  get #busy(): string[] {
    return [...this.#open.keys()]
      .filter(({ began }) => began >= this.#transport.connections.replacedAt)
      .map(({ node }) => node);
  }

  /** Returns the endpoint for another attempt, and charges the budget if that is a hedge. */
  #route(hedgeDelayMs: number): string | undefined {
    const { endpoints, hedges } = this.#transport;
    const open = this.#busy;
    const nodes = endpoints.byPreference.sort(
      (a, b) => (this.#tried.get(a) ?? -1) - (this.#tried.get(b) ?? -1),
    );
    if (this.#retrying && performance.now() - this.#began < endpoints.redialMs) {
      // A retry at a dead node would cost a hedge delay. Later, it may be the only one that is back.
      nodes.unshift(...nodes.filter((node) => !endpoints.isSilent(node)));
    }
    // With HTTP/1.1, a second attempt at an endpoint takes another connection, which may reach another node.
    const redialMs = Math.max(endpoints.redialMs, hedgeDelayMs);
    const next = nodes.find(
      (node) => !open.includes(node) || performance.now() - this.#tried.get(node)! >= redialMs,
    );
    // Leaving a silent node adds no load to those that work.
    const free = this.#retrying || open.every((node) => node !== next && endpoints.isSilent(node));
    return next && (free || hedges.spend(1 + this.#weight)) ? next : undefined;
  }

  #start(node: string): void {
    const attempt = { node, began: performance.now() };
    // Other calls may succeed on other connections to the endpoint, so this one keeps its own time.
    const fresh = this.#retrying
      ? attempt.began - this.#began >= this.#transport.endpoints.redialMs
      : this.#busy.length > 0;
    this.#retrying = false;
    this.#tried.set(node, attempt.began);
    const response = this.#transport.send(node, { ...this.#request, fresh }, this.#attempts.signal);
    this.#open.set(
      attempt,
      response.then(
        (value) => this.#succeeded(attempt, value),
        (error: LeaseError) =>
          isUnserved(error) ? this.#failed(attempt, error) : this.#rejected(attempt, error),
      ),
    );
  }

  #responded(attempt: Attempt): void {
    this.#open.delete(attempt);
    this.#transport.served(attempt.node);
  }

  #measure(attempt: Attempt): void {
    if (!this.#request.lingers) {
      this.#transport.hedges.observe(performance.now() - attempt.began);
    }
    for (const other of this.#open.keys()) {
      if (other.began < attempt.began) {
        this.#transport.endpoints.overtaken(other.node, attempt.node);
      }
    }
  }

  #succeeded(attempt: Attempt, value: T): void {
    this.#responded(attempt);
    this.#measure(attempt);
    if (this.#success && this.#request.mutates) {
      // it may have applied items of a batch that the winner did not
      this.#request.unknown ??= noResponseError(
        this.#request,
        attempt.node,
        'the response was discarded',
      );
    }
    this.#success ??= { value };
    this.#finish();
  }

  /** Another attempt of a mutation may have caused the rejection, or may still succeed. */
  #rejected(attempt: Attempt, error: LeaseError): void {
    const overloaded = error.reason === 'EXHAUSTED';
    this.#responded(attempt);
    if (!overloaded) {
      // shedding load is quick, and must not lead to more hedges
      this.#measure(attempt);
    }
    if (!this.#rejection || !isInconclusive(error)) {
      this.#rejection = error;
    }
    if (this.#open.size === 0 || (!this.#request.mutates && !overloaded)) {
      this.#finish();
    } else if (isInconclusive(this.#rejection)) {
      clearTimeout(this.#timer); // only the open attempts can determine the outcome
    } else {
      this.#schedule(performance.now() - attempt.began + this.#hedgeDelay, () => this.#finish());
    }
  }

  #failed(attempt: Attempt, error: LeaseError): void {
    const { endpoints, identity } = this.#transport;
    this.#open.delete(attempt);
    if (error instanceof OutcomeUnknownError) {
      this.#request.unknown = error;
    }
    if (this.#finished.signal.aborted) {
      return;
    }
    this.#latest = error;
    this.#transport.failed(attempt.node, error);
    if (error instanceof WrongClusterError) {
      this.#foreign.set(attempt.node, error);
    } else {
      this.#foreign.delete(attempt.node);
    }
    const spareMs = this.#limit.leftMs - minAttemptMs;
    if (endpoints.all.every((node) => this.#foreign.get(node)?.expected === identity.id)) {
      this.#rejection ??= error;
      this.#finish();
    } else if (!this.#rejection && spareMs > 0) {
      this.#retrying = true;
      this.#schedule(Math.min(spareMs, backoff(this.#failures++ + 2 * this.#weight)));
    } else if (this.#open.size === 0) {
      this.#finish();
    }
  }

  #report(): void {
    let error = this.#error;
    for (const { node, began } of this.#open.keys()) {
      if (!error || performance.now() - began >= this.#reportMs) {
        error = noResponseError(this.#request, node, 'no response yet');
        this.#transport.warnings.failed(node, error);
      }
    }
    this.#request.onDelay?.(error!);
  }
}

/** A retry that is rejected for one of these reasons says nothing about earlier attempts. */
const inconclusive = new Set([
  'UNAVAILABLE',
  'EXHAUSTED',
  'FORBIDDEN',
  'UNAUTHENTICATED',
  'WRONG_CLUSTER',
]);

function isInconclusive(rejection: LeaseError): boolean {
  const bySetting = rejection instanceof InvalidError && rejection.field === 'ttl_ms'; // the limit may have changed
  return inconclusive.has(rejection.reason) || bySetting;
}

/** Returns `rejection`, or an unknown outcome if an earlier attempt may still have been applied. */
export function keepUnknown(request: Request<unknown>, rejection: LeaseError): LeaseError {
  return request.unknown && isInconclusive(rejection)
    ? new OutcomeUnknownError(
        `${request.unknown.message}; retry rejected: ${rejection.message}`,
        rejection,
        requestIdOf(request),
      )
    : rejection;
}

function requestIdOf(request: Request<unknown>): string | undefined {
  return request.body?.['request_id'] as string | undefined;
}

function finalError(request: Request<unknown>, limit: Limit, error: LeaseError): LeaseError {
  const text = `${error.message}; giving up${limit.signal.aborted ? '' : ': no time left to retry'}`;
  const cause = limit.signal.aborted ? limit.signal.reason : error.cause;
  if (error instanceof WrongClusterError) {
    return new WrongClusterError(error.expected, error.actual, error.successor, cause);
  }
  return error instanceof OutcomeUnknownError
    ? new OutcomeUnknownError(text, cause, requestIdOf(request))
    : new UnavailableError(text, cause);
}
