// Usage: node main.js MODULE/FUNCTION URL KEYS USERS
//
// Runs users who send edits until the process is killed, and prints one line of JSON for each outcome.
// FUNCTION takes a URL and a key, and returns a connection. Its send(edit) resolves to the server's
// receipt, { key, edit }. Its close() is optional.
import assert from 'node:assert/strict';
import { setTimeout } from 'node:timers/promises';
import { inspect } from 'node:util';
import { SessionLost } from './errors.js';

// Light enough to run several applications at once on two CPUs.
const THINK_TIME_MAX_MS = 1000;
// Longer than the 30 s that the proxy waits for an owner, so that its error comes first.
const EDIT_TIMEOUT_MS = 35_000;
// A key's first user stays connected. The others come and go, so connections also open during changes.
const EDITS_PER_VISIT = 5;

const [client, url, keys, users] = process.argv.slice(2);
const [moduleName, functionName] = client.split('/');
const { [functionName]: connect } = await import(`./${moduleName}.js`);
let editCount = 0;

function withTimeout(promise) {
  const timeout = setTimeout(EDIT_TIMEOUT_MS).then(() => assert.fail('timed out'));
  return Promise.race([promise, timeout]);
}

function report(outcome) {
  console.log(JSON.stringify({ time: new Date(), ...outcome }));
}

function think() {
  return setTimeout(Math.random() * THINK_TIME_MAX_MS);
}

async function visit(user, edits) {
  let connection;
  let receipt;
  try {
    connection = await withTimeout(connect(new URL(url), `key${user % keys}`));
    for (let i = 0; i < edits; i++) {
      editCount++;
      const edit = `edit${editCount}`;
      receipt = await withTimeout(connection.send(edit));
      assert.equal(receipt.edit, edit);
      report({ user, ...receipt });
      await think();
    }
  } catch (error) {
    report({
      user,
      key: receipt?.key,
      error: inspect(error),
      sessionLost: error instanceof SessionLost,
    });
    await think();
  } finally {
    await connection?.close?.();
  }
}

async function runUser(user) {
  for (;;) {
    await visit(user, user < keys ? Infinity : EDITS_PER_VISIT);
  }
}

await Promise.all(Array.from({ length: users }, (_, user) => runUser(user)));
