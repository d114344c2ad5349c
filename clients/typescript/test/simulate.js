// Simulated time and nodes.

import assert from 'node:assert/strict';
import { Client } from 'leasenode';

/** Returns a client of three nodes. `respond` gets each attempt with its number, and returns the body. */
export function simulate(t, respond, options) {
  let now = 0;
  t.mock.timers.enable({ apis: ['setTimeout', 'setInterval'] });
  performance.now = () => now;
  t.after(() => {
    delete performance.now;
  });
  let seed = 123_456_789; // the same jitter in every run
  t.mock.method(Math, 'random', () => (seed = (seed * 48_271) % 0x7fff_ffff) / 0x7fff_ffff);
  const attempts = [];
  const warnings = [];
  const client = new Client(['http://a', 'http://b', 'http://c'], {
    ...options,
    clock: () => now,
    onWarning: (message) => warnings.push(message),
    fetch: async (url, { signal, body }) => {
      const attempt = { node: new URL(url).host, at: now, signal, ...JSON.parse(body) };
      const response = await respond(attempts.push(attempt) - 1, attempt);
      return {
        ok: !response.error,
        headers: new Headers(),
        text: async () => JSON.stringify(response),
      };
    },
  });
  /** Advances time until `promise` settles. */
  const run = async (promise) => {
    let done = false;
    promise
      .catch(() => {})
      .then(() => {
        done = true;
      });
    for (await new Promise(setImmediate); !done; await new Promise(setImmediate)) {
      assert.ok((now += 10) < 120_000, 'it never settles');
      t.mock.timers.tick(10);
    }
    return promise;
  };
  /** Advances the clock without running timers, like a blocked event loop. */
  const block = (ms) => {
    now += ms;
  };
  return { client, attempts, warnings, run, block };
}
