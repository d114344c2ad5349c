/**
 * Limit is the time that something may take: it ends with any of other signals, or after a time.
 * Call `end` when it is not needed any more.
 */
export class Limit {
  readonly signal: AbortSignal;
  readonly #controller = new AbortController();
  readonly #until: number;
  readonly #parents: AbortSignal[];
  readonly #forget: (() => void)[];
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(ms: number, ...parents: (AbortSignal | undefined)[]) {
    this.signal = this.#controller.signal;
    this.#until = performance.now() + ms;
    this.#parents = parents.filter((parent) => parent !== undefined);
    this.#forget = this.#parents.map((parent) => onAbort(parent, this.#abort));
    this.#abort();
    if (this.signal.aborted) {
      return;
    }
    if (ms !== Infinity) {
      // After a stall of the event loop, timers come before answers that have arrived. So there is
      // a second one, for these to be read.
      this.#timer = setTimeout(() => {
        this.#timer = setTimeout(() => this.#controller.abort(new Error(`no answer within ${Math.ceil(ms)} ms`)), lateAnswerMs);
      }, ms);
    }
  }

  /** Ends it if one of the other signals has ended. */
  readonly #abort = (): void => {
    const ended = this.#parents.find((parent) => parent.aborted);
    if (ended) {
      this.#controller.abort(ended.reason);
    }
  };

  /** How much is left. */
  get leftMs(): number {
    return this.signal.aborted ? 0 : Math.max(0, this.#until - performance.now());
  }

  end(): void {
    clearTimeout(this.#timer);
    this.#forget.forEach((forget) => forget());
  }
}

const lateAnswerMs = 5;

/** Who listens to a signal. Node warns of a leak when there are more than ten at one. */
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
  const entry = (): void => aborted();
  all.add(entry);
  return () => { all.delete(entry); };
}

/**
 * Settles as `promise` does, and rejects as soon as `signal` is aborted. A fetch should do so by
 * itself, but that of Node misses the abort at times, once it has a response.
 */
export async function unlessAborted<T>(promise: Promise<T>, signal: AbortSignal): Promise<T> {
  let forget!: () => void;
  const aborted = new Promise<never>((_, reject) => {
    forget = onAbort(signal, () => reject(signal.reason));
    if (signal.aborted) {
      reject(signal.reason);
    }
  });
  try {
    return await Promise.race([promise, aborted]);
  } finally {
    forget();
  }
}

/** Resolves to true after `ms`, and to false as soon as `signal` is aborted. */
export async function sleep(ms: number, signal?: AbortSignal): Promise<boolean> {
  let timer: ReturnType<typeof setTimeout> | undefined;
  try {
    return await settled(new Promise((resolve) => { timer = setTimeout(resolve, ms); }), signal);
  } finally {
    clearTimeout(timer);
  }
}

/** Resolves to true when `promise` is settled, and to false as soon as `signal` is aborted. */
export async function settled(promise: Promise<unknown>, signal?: AbortSignal): Promise<boolean> {
  if (signal?.aborted) {
    return false;
  }
  let forget!: () => void;
  const aborted = new Promise<void>((resolve) => { forget = onAbort(signal, resolve); });
  try {
    await Promise.race([aborted, promise.catch(() => {})]);
    return !signal?.aborted;
  } finally {
    forget();
  }
}
