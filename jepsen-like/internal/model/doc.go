// Package model checks with porcupine that the operations on a key are linearizable.
//
// The model includes time. A response carries the cluster clock in milliseconds, and that clock is
// monotonic, so the model knows whether a lease had expired, up to rounding. Reads are an
// exception: they carry the leader's clock, which can be ahead of the log's and is lost in a
// failover. A read gives an upper bound for the log's clock, and a lower bound only if it reports
// an expired lease.
//
// An operation with an unknown outcome is indeterminate: it takes effect at any time after its
// call, or never. A retried operation can take effect several times.
//
// The model ignores operations that definitely failed, stale reads and attributes. Recorded
// operations name no session, so it rejects an attached lease.
//
// The search is exponential in the worst case, so it has a timeout, and is pruned with evidence
// from the whole history: the owner of each epoch, the times of acknowledged mutations, and
// expiries that no response accounts for. These follow from the lease rules, so pruning never
// excludes a valid order.
package model
