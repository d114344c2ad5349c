// Lists of endpoints, and the lookup of their names. These tests need no cluster.

import assert from 'node:assert/strict';
import dns from 'node:dns';
import { readFileSync } from 'node:fs';
import test from 'node:test';
import { newTransport, withEnvironment } from '../dist/cjs/options.js';

const table = new URL('../../testdata/endpoints.json', import.meta.url);

test('lists of endpoints mean the same as in the other clients', () => {
  for (const row of JSON.parse(readFileSync(table, 'utf8')).cases) {
    const { name, list, typescript: urls = row.urls } = row;
    process.env.LEASENODE_ENDPOINTS = list;
    for (const options of [{}, { endpoints: list.split(',') }]) {
      const parse = () =>
        newTransport(withEnvironment({ ...options, fetch: assert.fail })).endpoints.configured;
      if (urls.length > 0) {
        assert.deepEqual(parse(), urls, name);
      } else {
        assert.throws(parse, { reason: 'INVALID' }, name);
      }
    }
  }
});

test('a token requires https', () => {
  for (const option of [{ token: 't' }, { token: () => 't' }, { tokenFile: 'unread' }]) {
    const options = { endpoints: ['https://a:1', 'http://b:2'], ...option };
    assert.throws(() => newTransport(options), /https URLs/);
  }
  const { endpoints } = newTransport({ endpoints: ['a:1'], token: 't', fetch: assert.fail });
  endpoints.setMembers(new Map([['n2', 'b:2']]), endpoints.current);
  assert.deepEqual(endpoints.known, ['https://a:1', 'https://b:2']);
});

test('errors omit passwords', () => {
  for (const endpoint of ['http://u:secret@a:1', 'u:secret@a:1', 'http://u:secret,x@a:1']) {
    assert.throws(
      () => newTransport({ endpoints: [endpoint] }),
      ({ reason, message }) => reason === 'INVALID' && !message.includes('secret'),
    );
  }
});

// Node.js runs two lookups at a time, so a second one for a silent name would block the others.
for (const [endpoints, lookups] of [
  ['silent.test:1,other.test:1', 1],
  ['silent.test:1,silent.test:2', 4],
]) {
  test(`two clients of ${endpoints} have ${lookups} open lookups of a name`, async (t) => {
    const lookup = t.mock.method(dns, 'lookup', () => {});
    const clients = [1, 2].map(() =>
      newTransport({ endpoints: [endpoints], fixedEndpoints: true }),
    );
    for (let round = 0; round < 2; round++) {
      lookup.mock.resetCalls();
      const requests = clients.flatMap(({ connections }) =>
        [false, true].map((fresh) => connections.fetch('http://silent.test:1', {}, { fresh })),
      );
      await new Promise(setImmediate);
      assert.equal(lookup.mock.callCount(), lookups);
      lookup.mock.calls.forEach((call) => call.arguments.at(-1)(new Error('timeout')));
      await Promise.all(requests.map((request) => assert.rejects(request)));
    }
  });
}
