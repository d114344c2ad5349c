// Loads the files of clients/testdata/files.json, which explains its fields.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, truncateSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import test from 'node:test';
import { connect, createServer } from 'node:tls';
import { fileToken, tlsContext } from '../dist/credentials.js';

const table = JSON.parse(readFileSync(new URL('../../testdata/files.json', import.meta.url)));

function content(file, { text = '{clean}', replace, encoding, size = 0 } = {}) {
  text = text.replace('{clean}', table.clean[file]);
  text = text.replace(/{(\w+)}/g, (_, name) => table.parts[name]);
  if (replace) {
    text = text.replace(new RegExp(replace[0], 'g'), () => replace[1]);
  }
  const bytes = Buffer.from(text, encoding);
  return Buffer.concat([bytes, Buffer.alloc(Math.max(0, size - bytes.length), ' ')]);
}

test('files as users save them', async (t) => {
  const dir = mkdtempSync(join(tmpdir(), 'leasenode-'));
  t.after(() => rmSync(dir, { recursive: true }));
  const write = (name, data) => {
    writeFileSync(join(dir, name), data);
    return join(dir, name);
  };
  const [ca, cert, key] = ['ca', 'cert', 'key'].map((file) => content(file));
  const clean = {
    caFile: write('ca', ca),
    certFile: write('cert', cert),
    keyFile: write('key', key),
  };

  const options = { ca, cert, key, requestCert: true, rejectUnauthorized: false };
  const server = createServer(options, (socket) => socket.end(String(socket.authorized)));
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close());
  // Throws unless the client trusts the root, and presents its whole chain.
  const handshake = async ({ secureContext }) => {
    const { port } = server.address();
    const socket = connect({ host: '127.0.0.1', port, servername: 'localhost', secureContext });
    assert.equal((await socket.toArray()).join(''), 'true');
  };

  for (const c of table.trust) {
    await t.test(`${c.text} as the CA`, async () => {
      const caFile = write('saved', content('ca', c));
      const connecting = handshake(await tlsContext({ ...clean, caFile }, assert.fail)());
      await (c.trusted ? connecting : assert.rejects(connecting, /issuer|self-signed/));
    });
  }

  await t.test('a file that grows too large is not reloaded', async () => {
    const caFile = write('saved', ca);
    const warn = t.mock.fn();
    const context = tlsContext({ ...clean, caFile }, warn);
    write('saved', content('ca', { text: '{other}' }));
    truncateSync(caFile, 2 ** 30); // sparse
    while (warn.mock.callCount() === 0) {
      await handshake(await context());
    }
    assert.match(warn.mock.calls[0].arguments[0].message, /saved: .* 4 MiB/);
  });

  for (const c of table.cases) {
    for (const file of c.files) {
      await t.test(`${c.name}: ${file}`, async () => {
        const path = write('saved', content(file, c));
        const load = () =>
          file === 'token'
            ? fileToken(path, assert.fail)
            : tlsContext({ ...clean, [`${file}File`]: path }, assert.fail);
        if (c.error) {
          assert.throws(load, ({ message }) => message.includes(path) && message.includes(c.error));
        } else if (file === 'token') {
          assert.equal(await load()(), 'secret');
        } else {
          await handshake(await load()());
        }
      });
    }
  }
});

test('a pipe is read once', () => {
  const script = `
    import { fileToken } from '${new URL('../dist/credentials.js', import.meta.url)}';
    const token = fileToken('/dev/stdin', () => console.log('read again'));
    console.log(await token(), await token());`;
  const command = 'echo secret | "$0" --input-type=module --eval "$1"';
  const output = execFileSync('sh', ['-c', command, process.execPath, script]);
  assert.equal(String(output), 'secret secret\n');
});

test('one pipe can have the certificate and the key', () => {
  const script = `
    import { tlsContext } from '${new URL('../dist/credentials.js', import.meta.url)}';
    tlsContext({ certFile: '/dev/stdin', keyFile: '/dev/stdin' });
    console.log('loaded');`;
  const command = 'cat | "$0" --input-type=module --eval "$1"';
  const input = content('cert', { text: '{clean}{key}' });
  const output = execFileSync('sh', ['-c', command, process.execPath, script], { input });
  assert.equal(String(output), 'loaded\n');
});
