// Clients of servers/grpc.js. main.js describes what a client must provide.
import assert from 'node:assert/strict';
import { setTimeout } from 'node:timers/promises';
import { promisify } from 'node:util';
import grpc from '@grpc/grpc-js';
import { loadSync } from '@grpc/proto-loader';

// A stream takes more than a second, so the proxy treats it as a long request.
const STREAM_MESSAGES = 4;
const MESSAGE_INTERVAL_MS = 300;

const { Journal } = grpc.loadPackageDefinition(loadSync('../servers/journal.proto'));

function dial(url, key) {
  const client = new Journal(url.host, grpc.credentials.createInsecure());
  const metadata = new grpc.Metadata();
  metadata.set('x-tenant', key);
  return { client, metadata };
}

export function unary(url, key) {
  const { client, metadata } = dial(url, key);
  const append = promisify(client.append).bind(client);
  return {
    send: (edit) => append({ edit }, metadata),
    close: () => client.close(),
  };
}

// Each message waits for the previous one's receipt, so buffering in either direction stalls the
// call.
export function streaming(url, key) {
  const { client, metadata } = dial(url, key);
  return {
    async send(edit) {
      const call = client.appendStream(metadata);
      const status = new Promise((resolve) => call.on('status', resolve));
      const receipts = [];

      call.write({ edit });
      for await (const receipt of call) {
        receipts.push(receipt);
        await setTimeout(MESSAGE_INTERVAL_MS);
        if (receipts.length < STREAM_MESSAGES) {
          call.write({ edit: `${edit}.${receipts.length}` });
        } else {
          call.end();
        }
      }

      const { code, details } = await status;
      assert.equal(code, grpc.status.OK, details);
      assert.equal(receipts.length, STREAM_MESSAGES);
      return receipts[0];
    },
    close: () => client.close(),
  };
}
