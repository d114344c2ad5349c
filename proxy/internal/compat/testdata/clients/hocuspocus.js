// Clients of servers/hocuspocus.js. main.js describes what a client must provide.
import assert from 'node:assert/strict';
import { setTimeout } from 'node:timers/promises';
import { HocuspocusProvider } from '@hocuspocus/provider';

const POLL_INTERVAL_MS = 20;

async function until(condition) {
  while (!condition()) {
    await setTimeout(POLL_INTERVAL_MS);
  }
}

function open(url, name) {
  return new HocuspocusProvider({
    url: `ws://${url.host}/?document=${name}`,
    name,
  });
}

const editsOf = (provider) => provider.document.getMap('edits');

// Two editors who reconnect as usual. An edit is acknowledged when the other editor sees it.
export function pair(url, key) {
  const writer = open(url, key);
  const reader = open(url, key);
  return {
    async send(edit) {
      editsOf(writer).set(edit, true);
      await until(() => editsOf(reader).has(edit));
      return { key, edit };
    },
    close() {
      writer.destroy();
      reader.destroy();
    },
  };
}

// An editor who reloads the page when disconnected. Reconnecting would upload the local copy, which
// hides any edit that the server has lost.
export function reloading(url, key) {
  const acknowledged = [];
  let provider;
  let disconnected = true;

  async function reload() {
    const opened = open(url, key);
    provider = opened;
    await until(() => opened.isSynced);
    disconnected = false;

    opened.on('disconnect', () => {
      disconnected = true;
      opened.destroy();
    });

    const lost = acknowledged.filter((edit) => !editsOf(opened).has(edit));
    assert.deepEqual(lost, [], 'acknowledged edits were lost');
  }

  return {
    async send(edit) {
      do {
        if (disconnected) {
          await reload();
        }
        editsOf(provider).set(edit, true);
        await until(() => disconnected || !provider.hasUnsyncedChanges);
      } while (disconnected);
      acknowledged.push(edit);
      return { key, edit };
    },
    close: () => provider.destroy(),
  };
}
