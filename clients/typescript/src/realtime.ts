// The timers and clocks of the whole package. The cluster's leases expire in real time, so these
// stay real when an application's test fakes the global ones.

export type Timer = ReturnType<typeof setTimeout>;

type Timers = Pick<typeof globalThis, (typeof timerNames)[number]>;

const timerNames = ['setTimeout', 'clearTimeout', 'setInterval', 'clearInterval'] as const;

/**
 * Returns a global, even if a test has faked it before the import. Sinon, Jest and Vitest all use
 * `@sinonjs/fake-timers`, whose fakes have a `clock` with the originals.
 */
function original<N extends keyof typeof globalThis>(name: N): (typeof globalThis)[N] {
  const value = globalThis[name];
  return (value as { clock?: Record<string, typeof value> }).clock?.[`_${name}`] ?? value;
}

/** Returns the real timers, or undefined while a mock such as that of node:test hides them. */
function findTimers(): Timers | undefined {
  if (timerNames.some((name) => original(name).name !== name)) {
    return undefined;
  }
  const bound = timerNames.map((name) => [name, original(name).bind(globalThis)]);
  return Object.fromEntries(bound) as Timers;
}

let realTimers = findTimers();

/** A mock is never remembered, because it stops working when its test ends. */
function timers(): Timers {
  realTimers ??= findTimers();
  return realTimers ?? globalThis;
}

const realPerformance = original('performance');

// Sinon and most spies put a fake `now` on the real object, but leave its prototype alone.
const realNow: () => number = Object.getPrototypeOf(realPerformance)?.now ?? realPerformance.now;

/** An object, so that the package's own tests can replace its members to simulate time. */
export const realTime = {
  /** Like `performance.now`. */
  now: realNow.bind(realPerformance),
  /** Like `Date.now`. */
  wallNow: original('Date').now,
  queueMicrotask: original('queueMicrotask').bind(globalThis),
  setTimeout: (callback: () => void, ms: number): Timer => timers().setTimeout(callback, ms),
  clearTimeout: (timer: Timer | undefined): void => timers().clearTimeout(timer),
  setInterval: (callback: () => void, ms: number): Timer => timers().setInterval(callback, ms),
  clearInterval: (timer: Timer): void => timers().clearInterval(timer),
};
