// How projects load the package. These tests need no cluster.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { createRequire } from 'node:module';
import test from 'node:test';
import * as imported from 'leasenode';
import * as browser from '../dist/index.js';

const require = createRequire(import.meta.url);

test('require and import return the same classes', () => {
  for (const name of Object.keys(browser)) {
    assert.equal(typeof imported[name], 'function', name);
    assert.equal(require('leasenode')[name], imported[name], name);
  }
});

test('require needs no support for ES modules, which Jest lacks', () => {
  execFileSync(
    process.execPath,
    ['--no-require-module', '--input-type=commonjs', '--eval', 'require("leasenode")'],
    { cwd: import.meta.dirname },
  );
});

test('resolvers that ignore "exports" find the same files', () => {
  const { main, types, exports } = require('../package.json');
  assert.deepEqual([main, types], [exports['.'].default, exports['.'].types]);
});
