// Loads the files of clients/testdata/files.json, which explains its fields.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import test from 'node:test';
import { connect, createServer } from 'node:tls';
import { fileToken, tlsContext } from '../dist/credentials.js';

const table = JSON.parse(readFileSync(new URL('../../testdata/files.json', import.meta.url)));

function content(file, { text = '{clean}', replace, encoding } = {}) {
  text = text.replace('{clean}', table.clean[file]);
  text = text.replace(/{(\w+)}/g, (_, name) => table.parts[name]);
  if (replace) {
    text = text.replace(new RegExp(replace[0], 'g'), () => replace[1]);
  }
  return Buffer.from(text, encoding);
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
  const handshake = async (secureContext) => {
    const { port } = server.address();
    const socket = connect({ host: '127.0.0.1', port, servername: 'localhost', secureContext });
    assert.equal((await socket.toArray()).join(''), 'true');
  };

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
