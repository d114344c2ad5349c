/**
 * A client and lease holder for the leasenode HTTP API. See README.md.
 *
 * To read the source, start at holder.ts. It keeps each lease in a Grant (grant.ts), renews them
 * with renewer.ts and session.ts, and releases them with releaser.ts. Their requests go through
 * client.ts, are retried by call.ts or wait.ts, and are sent by transport.ts.
 *
 * @module
 */
export {
  Client,
  type AcquireOptions,
  type ListOptions,
  type RenewBatchOptions,
  type RenewSessionOptions,
} from './client.js';
export {
  Holder,
  type HolderOptions,
  type HoldOptions,
  type RunOptions,
  type ScheduledOptions,
  type WaitForOptions,
  type Work,
} from './holder.js';
export type { ClientOptions } from './options.js';
export type { TLSOptions } from './credentials.js';
export {
  deriveTenantId,
  tenantLeaseKey,
  tenantStateRoot,
  validateOrganizationId,
  validateTenantId,
  type TenantIdentity,
  type TenantRef,
} from './tenant.js';
export type { Lease } from './lease.js';
export type { Clock } from './clock.js';
export type { Fetch } from './connections.js';
export {
  FencedError,
  HeldError,
  InvalidError,
  InvalidTenantError,
  LeaseError,
  LostError,
  OutcomeUnknownError,
  RolledBackError,
  UnavailableError,
  WrongClusterError,
  type FenceCause,
  type FenceReason,
  type Reason,
} from './errors.js';
export type {
  CallOptions,
  HistoryEntry,
  LeaseName,
  LeaseRecord,
  Page,
  ReleaseRequest,
  RenewRequest,
  Result,
  SessionRecord,
  SessionResult,
  Waiter,
  WatchEvent,
  WatchMessage,
  WatchOptions,
  WatchRecord,
} from './types.js';
