import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import test from 'node:test';
import { deriveTenantId, tenantLeaseKey, tenantStateRoot } from 'leasenode';

const vectors = JSON.parse(
  readFileSync(new URL('../../../lease/tenant/testdata/vectors.json', import.meta.url)),
);
Object.values(vectors).forEach((cases) => assert.ok(cases.length > 0));
const bytes = (hex) => Buffer.from(hex, 'hex');
const invalid = (field) => ({ reason: 'TENANT_ID_INVALID', field });

test('tenant IDs match the shared vectors', async () => {
  for (const { key_hex: key, issuer, subject, tenant_id: id } of vectors.ids) {
    assert.equal(await deriveTenantId(bytes(key), { issuer, subject }), id);
  }
  const text = (hex) => bytes(hex).toString().replaceAll('\ufffd', '\ud800'); // a string's equivalent of invalid UTF-8
  for (const {
    key_hex: key,
    issuer_hex: issuer,
    subject_hex: subject,
    field,
  } of vectors.rejected_identities) {
    await assert.rejects(
      deriveTenantId(bytes(key), { issuer: text(issuer), subject: text(subject) }),
      invalid(field),
    );
  }
  await assert.rejects(deriveTenantId('k'.repeat(32), vectors.ids[0]), invalid('key'));
});

test('tenant keys and directories match the shared vectors', () => {
  for (const ref of vectors.references) {
    assert.deepEqual(
      [tenantLeaseKey(ref), tenantStateRoot(ref.root, ref)],
      [ref.lease_key, ref.state_root],
    );
  }
  const [valid] = vectors.references;
  for (const use of [tenantLeaseKey, (ref) => tenantStateRoot('/', ref)]) {
    vectors.rejected_organizations.forEach((organization) =>
      assert.throws(() => use({ ...valid, organization }), invalid('organization_id')),
    );
    vectors.rejected_tenants.forEach((tenant) =>
      assert.throws(() => use({ ...valid, tenant }), invalid('tenant_id')),
    );
  }
  assert.throws(() => tenantStateRoot('', valid), invalid('root'));
});
