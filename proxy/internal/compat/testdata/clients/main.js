// Usage: node main.js MODULE/FUNCTION URL KEYS USERS
//
// Runs USERS users, spread over KEYS keys, who send edits until the process is killed. An edit is a
// unique string for the server to store. Each outcome is printed as one line of JSON.
//
// MODULE is a client in this directory. Its FUNCTION takes a URL and a key, and returns a
// connection with these methods:
//
// - send(edit) resolves to the server's receipt, { key, edit }.
// - close() is optional.
import assert from 'node:assert/strict';
import { setTimeout } from 'node:timers/promises';
import { inspect } from 'node:util';
import { SessionLost } from './errors.js';

// Light enough to run several applications at once on two CPUs.
const THINK_TIME_MAX_MS = 1000;
// Longer than the 30 s that the proxy waits for an owner, so that its error comes first.
const EDIT_TIMEOUT_MS = 35_000;
// A key's first user stays connected. The others come and go, so connections also open during
// changes.
const EDITS_PER_VISIT = 5;

const [client, url, keysArgument, usersArgument] = process.argv.slice(2);
const keys = Number(keysArgument);
const users = Number(usersArgument);

const [moduleName, functionName] = client.split('/');
const clientModule = await import(`./${moduleName}.js`);
const connect = clientModule[functionName];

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

// Connects, sends that many edits, and disconnects. An error ends the visit early.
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
  const isFirstOfKey = user < keys;
  const edits = isFirstOfKey ? Infinity : EDITS_PER_VISIT;
  for (;;) {
    await visit(user, edits);
  }
}

const running = [];
for (let user = 0; user < users; user++) {
  running.push(runUser(user));
}
await Promise.all(running);
