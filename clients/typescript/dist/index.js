/**
 * Owns keys of a leasenode cluster over its HTTP interface: see README.md.
 *
 * @module
 */
export { Client } from './client.js';
export { Holder } from './holder.js';
export { FencedError, HeldError, InvalidError, LeaseError, LostError, OutcomeUnknownError, RolledBackError, UnavailableError, WrongClusterError, } from './errors.js';
