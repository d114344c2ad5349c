import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Client, OutcomeUnknownError, UnavailableError } from 'leasenode';

// A holder's shutdown cancels its acquires with such a reason.
test('acquire that is canceled in flight has an unknown outcome, whatever the reason', async () => {
  const call = new AbortController();
  const fetch = async () => {
    call.abort(new UnavailableError('shutting down'));
    throw call.signal.reason;
  };
  const client = new Client(['http://127.0.0.1:1'], { fetch, fixedEndpoints: true });
  await assert.rejects(
    client.acquire({ key: 'k', owner: 'o', ttlMs: 1000, signal: call.signal }),
    OutcomeUnknownError,
  );
});
