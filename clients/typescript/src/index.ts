/**
 * A client and lease holder for the leasenode HTTP API. See README.md.
 *
 * @module
 */
export { Client, type AcquireOptions, type ClientOptions, type ListOptions, type RenewBatchOptions } from './client.js';
export { Holder, type HolderOptions, type HoldOptions, type RunOptions, type WaitForOptions, type Work } from './holder.js';
export type { Lease } from './lease.js';
export type { Clock } from './clock.js';
export type { Fetch } from './transport.js';
export {
  FencedError, HeldError, InvalidError, LeaseError, LostError, OutcomeUnknownError, RolledBackError, UnavailableError, WrongClusterError,
  type FenceCause, type FenceReason, type Reason,
} from './errors.js';
export type {
  CallOptions, HistoryEntry, LeaseName, LeaseRecord, Page, Result, Waiter, WatchEvent, WatchMessage, WatchOptions, WatchRecord,
} from './types.js';
