// Simulated time and nodes.

import assert from 'node:assert/strict';
import { Client } from 'leasenode';
import { idleClients } from '../dist/cjs/idle.js';
import { pools } from '../dist/cjs/pool.js';
import { realTime } from '../dist/cjs/realtime.js';

/** Replaces Math.random with a seeded generator (MINSTD), for the same jitter in every run. */
function seedRandom(t) {
  const modulus = 0x7fff_ffff;
  let seed = 123_456_789;
  t.mock.method(Math, 'random', () => {
    seed = (seed * 48_271) % modulus;
    return seed / modulus;
  });
}

/** Lets all pending promise callbacks run. */
const flush = () => new Promise(setImmediate);

/**
 * Returns a client of three fake nodes, on a clock that only `run` and `block` advance.
 *
 * `respond(n, attempt)` plays the nodes: it gets each request with its number, from 0, and returns
 * the body of the response. `attempts` and `warnings` collect what the client has sent and logged.
 */
export function simulate(t, respond, { nodes = ['a', 'b', 'c'], ...options } = {}) {
  let now = 0;
  t.mock.timers.enable({ apis: ['setTimeout', 'setInterval'] });
  performance.now = () => now;
  // The package ignores mocks of the globals.
  const real = { ...realTime };
  Object.assign(realTime, { setTimeout, clearTimeout, setInterval, clearInterval, now: () => now });
  t.after(() => {
    Object.assign(realTime, real);
    delete performance.now;
  });
  pools.clear(); // their times are from another clock
  idleClients.clear();
  seedRandom(t);
  const attempts = [];
  const warnings = [];
  const endpoints = nodes.map((node) => `http://${node}`);
  const client = new Client(endpoints, {
    ...options,
    clock: () => now,
    onWarning: (message) => warnings.push(message),
    fetch: async (url, { signal, body }) => {
      const { host: node, pathname: path } = new URL(url);
      const attempt = { node, path, at: now, signal, ...JSON.parse(body) };
      attempts.push(attempt);
      const response = await respond(attempts.length - 1, attempt);
      return {
        ok: !response.error,
        headers: new Headers(),
        text: async () => JSON.stringify(response),
      };
    },
  });
  /** Advances time until `promise` settles. */
  const run = async (promise) => {
    const giveUpAt = now + 120_000;
    let done = false;
    promise
      .catch(() => {})
      .then(() => {
        done = true;
      });
    await flush();
    while (!done) {
      now += 10;
      assert.ok(now < giveUpAt, 'it never settles');
      t.mock.timers.tick(10);
      await flush();
    }
    return promise;
  };
  /** Advances the clock without running timers, like a blocked event loop. */
  const block = (ms) => {
    now += ms;
  };
  return { client, attempts, warnings, run, block };
}
