// A collaborative editing server. It stores each document in a file that all replicas share.
import { existsSync, readFileSync, renameSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Server } from '@hocuspocus/server';
import * as Y from 'yjs';
import { append, DATA_DIR } from './journal.js';

const pathOf = (name) => join(DATA_DIR, `${name}.yjs`);

const server = new Server({
  address: '127.0.0.1',
  port: Number(process.env.PORT),
  async onLoadDocument({ document, documentName }) {
    if (existsSync(pathOf(documentName))) {
      Y.applyUpdate(document, readFileSync(pathOf(documentName)));
    }
  },
  // The journal only shows who served an edit. Documents are never loaded from it.
  async afterLoadDocument({ document, documentName }) {
    document.getMap('edits').observe(({ keysChanged }) => {
      for (const edit of keysChanged) {
        append(documentName, edit);
      }
    });
  },
  async onStoreDocument({ document, documentName }) {
    const path = pathOf(documentName);
    writeFileSync(`${path}.tmp`, Y.encodeStateAsUpdate(document));
    renameSync(`${path}.tmp`, path);
  },
});
await server.listen();
