// The LEASENODE_* variables mean the same as in the CLI. These tests need no cluster.

import assert from 'node:assert/strict';
import test from 'node:test';
import { Client } from 'leasenode';
import { withEnvironment } from '../dist/cjs/options.js';

function withVariables(variables, read) {
  const { env } = process;
  process.env = variables;
  try {
    return read();
  } finally {
    process.env = env;
  }
}

const options = (variables, given = {}) =>
  withVariables({ LEASENODE_ENDPOINTS: 'a:1', ...variables }, () => withEnvironment(given));
const inCode = (variables, given) =>
  withVariables(variables, () => new Client(['a:1'], { fetch: assert.fail, ...given }));
const invalid = (field) => ({ reason: 'INVALID', field });

const valid = {
  LEASENODE_CLUSTER_ID: 'c1',
  LEASENODE_TIMEOUT: '5s',
  LEASENODE_TOKEN_FILE: '/run/token',
  LEASENODE_TLS_CA: 'ca.pem',
  LEASENODE_TLS_CERT: 'my certs/a#1.pem',
  LEASENODE_TLS_KEY: "C:\\o'brien\\$key.pem",
};
const damaged = (value) => [
  '',
  `"${value}"`,
  `'${value}'`,
  `“${value}”`,
  `${value}\r`,
  `${value}\n`,
  `\ufeff${value}`,
  ` ${value}`,
  `${value}\u00a0`,
  `${value} # shared`,
  `\${DIR}/${value}`,
  `$(DIR)/${value}`,
  '$VALUE',
  `~/${value}`,
];
const misnamed = (name) => [`\ufeff${name}`, `${name} `, `\t${name}`, `\ufeffexport ${name}`];

test('an empty, damaged or misnamed variable is an error', () => {
  for (const [name, value] of Object.entries(valid)) {
    options({ [name]: value, [`\ufeff${name}`]: 'ignored', [`MY_${name}`]: '' });
    for (const text of damaged(value)) {
      assert.throws(() => options({ [name]: text }), invalid(name), JSON.stringify(text));
    }
    for (const other of misnamed(name)) {
      assert.throws(() => options({ [other]: value, LEASENODE_LITERAL: 'true' }), invalid(name));
    }
  }
});

test('separators do not damage the endpoints, and an error omits a password', () => {
  const name = 'LEASENODE_ENDPOINTS';
  assert.deepEqual(options({ [name]: '\ufeffa:1, b:2\r\n' }).endpoints, ['a:1', 'b:2']);
  for (const list of ['', ' ,\r', 'a:1 # b:2', 'http://a/$PREFIX', '"http://u:secret@a:1"']) {
    assert.throws(() => options({ [name]: list }), { field: name, message: /^(?!.*secret)/ });
  }
});

test('LEASENODE_LITERAL allows damage, but no empty value', () => {
  const token = (file, literal) =>
    options({ LEASENODE_TOKEN_FILE: file, LEASENODE_LITERAL: literal }).tokenFile;
  assert.equal(token('ticket #7', 'true'), 'ticket #7');
  assert.equal(token('~/t', '1'), '~/t');
  assert.throws(() => token('~/t', 'false'), invalid('LEASENODE_TOKEN_FILE'));
  assert.throws(() => token('', 'true'), invalid('LEASENODE_TOKEN_FILE'));
  for (const literal of ['', 'yes', 'true\r']) {
    assert.throws(() => token('t', literal), invalid('LEASENODE_LITERAL'));
  }
});

test('LEASENODE_CLUSTER_ID pins a client with endpoints, unless it has an ID', () => {
  const name = 'LEASENODE_CLUSTER_ID';
  assert.equal(inCode({}).clusterId, '');
  assert.equal(inCode({ [name]: 'c1' }).clusterId, 'c1');
  for (const variables of [
    ...damaged('c1').map((id) => ({ [name]: id })),
    ...misnamed(name).map((other) => ({ [other]: 'c1' })),
  ]) {
    assert.throws(() => inCode(variables), invalid(name));
    assert.equal(inCode(variables, { clusterId: 'own' }).clusterId, 'own');
  }
});

test('a variable that the client does not use cannot fail it', () => {
  const empty = Object.fromEntries(Object.keys(valid).map((name) => [name, '']));
  const unused = { ...empty, LEASENODE_ENDPOINTS: '', LEASENODE_LITERAL: '' };
  assert.equal(inCode({ ...unused, LEASENODE_CLUSTER_ID: 'c1' }).clusterId, 'c1');
  assert.equal(options(empty, { clusterId: 'c', timeoutMs: 1, token: 't', tls: {} }).timeoutMs, 1);
});

test('LEASENODE_TIMEOUT has the syntax of Go', () => {
  const timeout = (text) => options({ LEASENODE_TIMEOUT: text }).timeoutMs;
  for (const [text, ms] of Object.entries({
    '010s': 10_000,
    '1m30s': 90_000,
    '30s1m': 90_000,
    '+.5h': 1_800_000,
    '2.s500ms': 2500,
    '250000us': 250,
    '250000µs': 250,
    '1000h': 2 ** 31 - 1,
  })) {
    assert.equal(timeout(text), ms, text);
  }
  for (const text of ['10', '0s', '-1s', '1d', '1.2.3s', '.s', '1 s', '1e3s', '0x10s', '1s5']) {
    assert.throws(() => timeout(text), invalid('LEASENODE_TIMEOUT'), text);
  }
});

test('no part of an endpoint is read as octal', () => {
  for (const host of ['010.0.0.1', '010', '017700000001', '0x7f.010.0.1', '0x7f000001']) {
    assert.throws(() => new Client([`${host}:1`], { fetch: assert.fail }), invalid('endpoints'));
  }
});
