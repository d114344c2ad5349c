// Loads the built package in a browser. Skipped without Chromium.

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { createServer } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import test from 'node:test';
import { Cluster } from './cluster.js';

const browser = ['chromium', 'chromium-browser', 'google-chrome'].find((name) => {
  try {
    return execFileSync(name, ['--version'], { stdio: 'pipe' });
  } catch {
    return false;
  }
});

/** A page that posts its results. */
const page = (endpoints) => `<!doctype html><title>test</title><script type=module>
  import { Client, Holder } from '/dist/index.js';
  const client = new Client(${JSON.stringify(endpoints)});
  const holder = new Holder(client);
  const out = await holder.run('page', async (signal, lease) => {
    lease.check();
    for await (const { records, synced } of client.watch({ key: 'page', sync: true })) {
      if (records.length > 0) return records[0].owner + ' has epoch ' + lease.epoch;
    }
  }).catch((error) => error.stack);
  await fetch('/', { method: 'POST', body: out });
</script>`;

test(
  'browser page holds and watches a key',
  { skip: browser ? false : 'Chromium is not installed' },
  async (t) => {
    let endpoints;
    const server = createServer();
    const posted = new Promise((resolve) => {
      server.on('request', async (request, response) => {
        const script = /^\/dist\/\w+\.js$/.test(request.url);
        response.setHeader('content-type', script ? 'text/javascript' : 'text/html');
        response.end(
          script ? readFileSync(new URL(`..${request.url}`, import.meta.url)) : page(endpoints),
        );
        if (request.method === 'POST') {
          resolve(await text(request));
        }
      });
    });
    await once(server.listen(0, '127.0.0.1'), 'listening');
    t.after(() => server.close().closeAllConnections());
    const origin = `http://127.0.0.1:${server.address().port}`;
    const cluster = await Cluster.start({ flags: ['--web-origin', origin] });
    ({ endpoints } = cluster);
    const profile = mkdtempSync(join(tmpdir(), 'leasenode-page-'));
    const flags = [
      '--headless',
      '--remote-debugging-port=0',
      '--disable-gpu',
      '--disable-quic',
      '--no-first-run',
      '--disable-background-networking',
      '--disable-component-update',
      '--disable-sync',
      `--user-data-dir=${profile}`,
    ];
    if (process.getuid?.() === 0) {
      flags.push('--no-sandbox'); // required to run as root
    }
    const running = spawn(browser, [...flags, origin], { stdio: 'ignore' });
    try {
      const ended = once(running, 'exit').then(
        ([code]) => `the browser has ended with code ${code}`,
      );
      assert.match(await Promise.race([posted, ended]), /^browser:0:\w+ has epoch 1$/);
    } finally {
      if (running.kill()) {
        await once(running, 'exit');
      }
      await cluster.stop();
      // The browser's children may still write. Unlike rmSync, rm lists the directory again when it retries.
      await rm(profile, { recursive: true, force: true, maxRetries: 10 });
    }
  },
);
