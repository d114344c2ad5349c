// Package model checks that the operations on a key are linearizable: that they can be put in one order, each
// between its call and its return, in which a correct store would give the recorded responses. The library
// porcupine searches for that order, and this package tells it which steps are valid. Start reading at [Check].
//
// # Terms
//
//   - A key's record has its latest owner, epoch and expiry. Even a rejection, such as "the key is held",
//     returns the record. Epoch 0 means that the key has no record.
//   - A grant is a successful acquire. The store remembers its request ID, to recognize a retry.
//   - A "forget" is an owner's declaration that the key's data is erased. It sets the record's floor, the
//     highest epoch whose data counts as erased, to the current epoch.
//   - An operator can evict an owner, which stops its renewals, or retire a free key, which deletes its record.
//   - A base is the last epoch of any retired key, or 0. A key without a record starts above the highest base,
//     so that no epoch repeats: once some key is retired at epoch 7, every new key starts at 8.
//   - An operation is indeterminate if the client sent it and got no response. It may take effect at any later
//     time, or never. If the client sent a renewal twice, for example, both copies may take effect.
//   - To place an operation is to append it to the order that the search is trying.
//
// # Time
//
// To decide whether a lease had expired, the model tracks the "log's clock": the cluster time of the latest Raft log
// entry, in milliseconds. It never decreases. A response to a mutation, such as an acquire, shows it directly.
//
// A response to a read shows the leader's time instead, which runs on between entries. Suppose that the last entry is
// from 5000, and a read shows 5400. If the leader crashes, the next one resumes at 5000, so a later mutation may show
// 5100. The read thus proves only that the log's clock was at most 5400.
//
// A read that reports an expired lease proves more. The leader reports an expiry only once the log's clock has reached
// it, so no later mutation can show a time before that expiry.
//
// # Limits
//
// The model does not check stale reads, the attributes of leases, or operations that definitely failed. Nor does it
// cover sessions: the recorded clients use none, so a response that shows a lease in a session is a violation.
//
// The search is exponential in the worst case, so it has a timeout. It also abandons hopeless orders early, using facts
// gathered from all responses beforehand (the [evidence]). For example, if five responses show epoch 3, no valid order
// grants epoch 4 after only four of them.
package model
