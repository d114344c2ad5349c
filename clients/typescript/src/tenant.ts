// Tenant IDs, identical to those of the Go package lease/tenant. Invalid input throws an
// InvalidTenantError.

import { InvalidTenantError } from './errors.js';
import { hex } from './hex.js';
import { builtin } from './node.js';

/** A user at an identity provider. Each field is 1 to 512 bytes of valid Unicode without NUL. */
export interface TenantIdentity {
  issuer: string;
  subject: string;
}

/** One tenant of one organization. */
export interface TenantRef {
  organization: string;
  tenant: string;
}

const utf8 = new TextEncoder();

/**
 * Returns "t-" and the first 128 bits of HMAC-SHA256(key, issuer + NUL + subject) in hex. The key
 * must be secret and have at least 32 bytes. In a browser, this needs a secure context.
 */
export async function deriveTenantId(
  key: Uint8Array,
  { issuer, subject }: TenantIdentity,
): Promise<string> {
  if (!ArrayBuffer.isView(key) || key.BYTES_PER_ELEMENT !== 1 || key.length < 32) {
    throw new InvalidTenantError('key', 'a Uint8Array of at least 32 bytes');
  }
  for (const [field, text] of Object.entries({ issuer, subject })) {
    if (!matches(text, /^[^\0\p{Surrogate}]+$/u) || utf8.encode(text).length > 512) {
      throw new InvalidTenantError(field, '1 to 512 bytes of valid Unicode without NUL');
    }
  }
  const secret = await crypto.subtle.importKey(
    'raw',
    new Uint8Array(key),
    { name: 'HMAC', hash: 'SHA-256' },
    false,
    ['sign'],
  );
  const mac = await crypto.subtle.sign('HMAC', secret, utf8.encode(`${issuer}\0${subject}`));
  const first128Bits = new Uint8Array(mac, 0, 16);
  return `t-${hex(first128Bits)}`;
}

/** Throws unless `id` is "t-" and 32 lowercase hex digits. */
export function validateTenantId(id: unknown): asserts id is string {
  if (!matches(id, /^t-[0-9a-f]{32}$/)) {
    throw new InvalidTenantError('tenant_id', '"t-" and 32 lowercase hex digits');
  }
}

/** Throws unless `id` is 1 to 63 of a-z, 0-9 and -, and does not begin with -. */
export function validateOrganizationId(id: unknown): asserts id is string {
  if (!matches(id, /^[a-z0-9][a-z0-9-]{0,62}$/)) {
    throw new InvalidTenantError(
      'organization_id',
      '1 to 63 of a-z, 0-9 and -, not beginning with -',
    );
  }
}

/** Returns the tenant's lease key, ORGANIZATION/TENANT. */
export function tenantLeaseKey({ organization, tenant }: TenantRef): string {
  validateOrganizationId(organization);
  validateTenantId(tenant);
  return `${organization}/${tenant}`;
}

/**
 * Returns the tenant's state directory, ROOT/orgs/ORGANIZATION/tenants/TENANT. It does not access
 * the file system.
 */
export function tenantStateRoot(root: string, { organization, tenant }: TenantRef): string {
  validateOrganizationId(organization);
  validateTenantId(tenant);
  if (typeof root !== 'string' || root === '') {
    throw new InvalidTenantError('root', 'a directory');
  }
  const path = `orgs/${organization}/tenants/${tenant}`;
  return builtin('node:path')?.join(root, path) ?? `${root.replace(/\/$/, '')}/${path}`;
}

function matches(value: unknown, pattern: RegExp): boolean {
  return typeof value === 'string' && pattern.test(value);
}
