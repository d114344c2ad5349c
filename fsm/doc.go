// Package fsm is the replicated state machine. It applies raft log entries to lease records, with
// byte-identical results on every node.
//
// The API of this package is unstable: it exists for the leasenode server and may change in any
// release. Applications should use packages lease and holder.
//
// # From a log entry to the state
//
// The state is mostly records, one for each key. A record has the key's latest owner, epoch and expiry, and its
// recent history. It remains after the lease has ended.
//
// Most log entries are batches of mutations, which are requests such as an acquire or a renewal. Each batch also has
// the leader's reading of the cluster clock. [FSM.ApplyBatch] takes an entry through these steps:
//
//  1. The rules of package lease decide each mutation (apply_entry.go). They depend on no local clock, randomness
//     or map order.
//  2. One function checks every change of a record (write.go). For example, it rejects a change that would
//     decrease the epoch, or let an epoch be reused.
//  3. A write buffer collects the changes of several entries (writebuffer.go). Readers see them immediately.
//  4. Each flush of the buffer is one transaction of the state file, a bbolt database (store.go). In a large state,
//     a changed record waits for its neighbors (delayed.go), so every read merges the file with those (overlay.go).
//
// Each change also updates the digest, a hash of the whole state, which nodes compare at the same log index.
//
// A record that is attached to a session names that session, and readers extend the record to the session's
// expiry. So neither the renewal nor the expiry of a session touches a record.
//
// # Failures and limitations
//
// The FSM stops permanently after an unsupported entry, a local I/O error, an invariant violation or a corrupt
// page of the state file. It reports the error once. Every page is verified when it is read (store_read.go).
//
// The state file is a cache, not durable storage: it is never synced, is deleted by [Open], and is
// rebuilt from the snapshot and the log.
//
// Reads return this node's state. For a linearizable read, the caller must confirm leadership first (ReadIndex).
//
// # Files
//
//	apply_entry.go, batch.go              where to start reading
//	apply.go                              operations on leases
//	session_apply.go, session_attach.go   operations on sessions
//	admin.go                              administrative operations
//
// command.go, record.go, session.go, snapshot.go and backup.go define the persistent formats.
//
// # Terms in the code
//
// docs/reference/glossary.md defines the terms that users see. These are internal to the package:
//
//   - An operation is a mutation that has succeeded, as a key's history records it.
//   - A mutation's ordinal is its number within its batch, from 0.
//   - The meta is the part of the state that belongs to no key or session, such as the settings and the cluster clock.
//   - A tombstone is an expired session that is kept because something, such as a record, still refers to it.
package fsm
