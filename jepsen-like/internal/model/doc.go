// Package model checks that the operations on a key are linearizable: that they can be put in one order, each
// between its call and its return, in which a correct store would give the recorded responses. The library
// porcupine searches for that order, and this package tells it which steps are valid. Start reading at [Check].
//
// # Terms
//
//   - A key's record has its latest owner, epoch and expiry. Responses contain the record, even if they are
//     rejections. Epoch 0 means that the key has no record.
//   - A grant is a successful acquire. The store remembers its request ID, to recognize a retry.
//   - An owner can "forget", which declares the key's data erased. That raises the record's floor to the
//     current epoch.
//   - An operator can evict an owner, or retire a free key, which deletes its record.
//   - A base is an epoch at which any key was retired, or 0. A key without a record starts one above the
//     highest base so far, so that no epoch repeats.
//   - An operation is indeterminate if an attempt got no response. That attempt takes effect at any time after
//     the call, or never. A retried operation can take effect several times.
//   - To place an operation is to append it to the order that the search is trying.
//
// # Time
//
// A response carries the cluster clock in milliseconds, so the model knows whether a lease had expired, up to
// rounding. A mutation carries the time of its Raft log entry. This "log's clock" never decreases.
//
// A read carries the leader's clock instead, which may be ahead of the log's. A new leader resumes from the
// log, so a later mutation can have an earlier time than the read. A read therefore gives an upper limit for
// the log's clock, and a lower limit only if it reports an expired lease.
//
// # Limits
//
// The model ignores operations that definitely failed, stale reads and attributes. Recorded operations name no
// session, so it rejects an attached lease.
//
// The search is exponential in the worst case, so it has a timeout, and is pruned with evidence from the whole
// history. The evidence follows from the lease rules, so pruning never excludes a valid order.
package model
