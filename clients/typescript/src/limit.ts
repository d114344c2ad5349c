// Helpers for timeouts and cancellation.

import { realTime, type Timer } from './realtime.js';

/** How long after a timeout a response that has already arrived can still be read. */
const lateResponseMs = 5;

/**
 * Limit combines a timeout and parent signals into one signal. Call `end` to free its resources.
 */
export class Limit {
  readonly signal: AbortSignal;
  readonly #controller = new AbortController();
  #until = Infinity;
  readonly #parents: AbortSignal[];
  readonly #unsubscribes: (() => void)[];
  #timer: Timer | undefined;

  constructor(ms: number, ...parents: (AbortSignal | undefined)[]) {
    this.signal = this.#controller.signal;
    this.#parents = parents.filter((parent) => parent !== undefined);
    this.#unsubscribes = this.#parents.map((parent) => onAbort(parent, this.#followParents));
    this.#followParents(); // a parent may already be aborted
    this.shorten(ms);
  }

  /** Moves the timeout to `ms` from now, unless it is earlier. */
  shorten(ms: number): void {
    if (!this.signal.aborted && ms < this.leftMs) {
      this.#until = realTime.now() + ms;
      realTime.clearTimeout(this.#timer);
      // After an event loop stall, timers run before pending I/O. The second timer lets responses
      // that have already arrived be read.
      const expire = () =>
        this.#controller.abort(new Error(`no response within ${Math.ceil(ms)} ms`));
      this.#timer = realTime.setTimeout(() => {
        this.#timer = realTime.setTimeout(expire, lateResponseMs);
      }, ms);
    }
  }

  /** Propagates a parent's abort. */
  readonly #followParents = (): void => {
    const ended = this.#parents.find((parent) => parent.aborted);
    if (ended) {
      this.#controller.abort(ended.reason);
    }
  };

  /** The time until the timeout. */
  get leftMs(): number {
    return this.signal.aborted ? 0 : Math.max(0, this.#until - realTime.now());
  }

  /** Stops the timer and stops following the parents. It does not abort the signal. */
  end(): void {
    realTime.clearTimeout(this.#timer);
    this.#unsubscribes.forEach((unsubscribe) => unsubscribe());
  }
}

/** Callbacks share one listener per signal, because Node.js warns of a leak above ten. */
const listeners = new WeakMap<AbortSignal, Set<() => void>>();

/** Calls `aborted` when `signal` is aborted, unless the returned function was called before. */
export function onAbort(signal: AbortSignal | undefined, aborted: () => void): () => void {
  if (!signal) {
    return () => {};
  }
  let all = listeners.get(signal);
  if (!all) {
    const added = new Set<() => void>();
    signal.addEventListener('abort', () => added.forEach((each) => each()), { once: true });
    listeners.set(signal, added);
    all = added;
  }
  // The wrapper lets the same function be registered twice.
  const entry = (): void => aborted();
  all.add(entry);
  return () => {
    all.delete(entry);
  };
}

/**
 * Settles like `promise`, but rejects as soon as `signal` is aborted. The fetch of Node.js
 * sometimes misses an abort once it has a response.
 */
export async function unlessAborted<T>(promise: Promise<T>, signal: AbortSignal): Promise<T> {
  const { promise: aborted, reject } = Promise.withResolvers<never>();
  const unsubscribe = onAbort(signal, () => reject(signal.reason));
  if (signal.aborted) {
    reject(signal.reason);
  }
  try {
    return await Promise.race([promise, aborted]);
  } finally {
    unsubscribe();
  }
}

/** Sets whether `timer` keeps a Node.js process alive. */
export function configureTimer(
  timer: Timer | undefined,
  { keepAlive }: { keepAlive: boolean },
): void {
  // In a browser, a timer is a number and has neither method.
  const nodeTimer = timer as { ref?(): void; unref?(): void } | undefined;
  if (keepAlive) {
    nodeTimer?.ref?.();
  } else {
    nodeTimer?.unref?.();
  }
}

/** Returns a signal that is aborted after `ms`. Unlike a Limit, it keeps no process alive. */
export function timeoutSignal(ms: number): AbortSignal {
  const controller = new AbortController();
  const expire = () => controller.abort(new Error(`no response within ${ms} ms`));
  configureTimer(realTime.setTimeout(expire, ms), { keepAlive: false });
  return controller.signal;
}

/** Resolves to true after `ms`, and to false as soon as `signal` is aborted. */
export async function sleep(ms: number, signal?: AbortSignal): Promise<boolean> {
  const { promise: elapsed, resolve } = Promise.withResolvers<void>();
  const timer = realTime.setTimeout(resolve, ms);
  try {
    return await settled(elapsed, signal);
  } finally {
    realTime.clearTimeout(timer);
  }
}

/** Resolves when `signal` is aborted. */
export function untilAborted(signal: AbortSignal): Promise<unknown> {
  const never = new Promise(() => {});
  return settled(never, signal);
}

/** Resolves to true when `promise` is settled, and to false as soon as `signal` is aborted. */
export async function settled(promise: Promise<unknown>, signal?: AbortSignal): Promise<boolean> {
  if (signal?.aborted) {
    return false;
  }
  const { promise: aborted, resolve } = Promise.withResolvers<void>();
  const unsubscribe = onAbort(signal, resolve);
  try {
    await Promise.race([aborted, promise.catch(() => {})]);
    return !signal?.aborted;
  } finally {
    unsubscribe();
  }
}
