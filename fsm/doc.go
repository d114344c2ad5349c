// Package fsm is the replicated state machine. It applies raft log entries to lease records, with
// byte-identical results on every node.
//
// The API of this package is unstable: it exists for the leasenode server and may change in any
// release. Applications should use packages lease and holder.
//
// # Terms
//
//   - A record is what the cluster stores about a key: its latest owner, epoch and expiry. It remains after the
//     lease has ended.
//   - A mutation is one request to change the state, such as an acquire. Most log entries are batches of
//     mutations. A mutation's ordinal is its number within its batch, from 0.
//   - An operation is a mutation that has succeeded, as a key's history records it. A grant is an operation
//     that starts an epoch.
//   - An opening is the first entry that a new leader writes in its term.
//   - The meta is the part of the state that belongs to no key or session, such as the settings and the counts.
//     Its field now is the cluster clock. Wall time, the leader's time of day, is recorded for display.
//   - To retire a key is to delete its record. New keys start above the base epoch, which is raised to the
//     epoch of each retired key, so that no epoch of a key repeats.
//   - A key's forgotten floor is the epoch up to which an owner has declared the key's data erased.
//   - An identity is the name under which a client has authenticated. Quotas on sessions apply to it.
//   - A detachment is the removal of a lease from its session, for example by a release or an eviction.
//   - The hold-off is the period after a restore from a backup in which nothing is granted, so that the
//     leases of the old cluster can expire.
//   - The state file is the bbolt database that holds the records and the sessions.
//   - A digest is a hash of the whole state.
//
// # Guarantees
//
// The FSM applies the rules of package lease, using the cluster clock recorded in each entry. The
// core, which [FSM.ApplyBatch] wraps, depends on no local clock, randomness or map order. A write
// buffer collects the changes of several batches and commits them in one
// bbolt transaction. Readers see every applied entry. An incremental digest lets nodes compare
// their states at the same index.
//
// All record changes pass through one function (write.go). It rejects a change that increases the
// epoch by more than 1, decreases the epoch or the forgotten floor, or removes a record whose
// epochs could then be reused. After an unsupported entry, a local I/O error or an invariant
// violation, the FSM stops permanently and reports the error once.
//
// Every page that is read from the state file is verified first (store_read.go). A corrupt page stops the
// FSM too, whichever call finds it.
//
// # Limitations
//
// The state file is a cache, not durable storage: it is never synced, is deleted by [Open], and is
// rebuilt from the snapshot and the log. Reads return this node's state. For a linearizable read,
// the caller must confirm leadership first (ReadIndex).
//
// # Layout
//
// A stored record contains the lease, the request ID of its grant and the key's recent history.
// The history of all keys is an index in log order.
//
// An attached record names its session, and readers extend it to the session's expiry. So neither the
// renewal nor the expiry of a session touches a record. An expired session remains as a tombstone
// until no record names it.
//
// Start at apply_entry.go. Through batch.go, it calls apply.go, session_apply.go and session_attach.go for client
// operations, and admin.go for administrative ones.
// command.go, record.go, session.go, snapshot.go and backup.go define the persistent formats.
package fsm
