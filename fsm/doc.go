// Package fsm is the replicated state machine: it turns the entries of the raft log into lease
// records, byte for byte the same on every node.
//
// # Guarantees
//
// It applies the rules of package lease, with the cluster clock in the entries. A write buffer
// in memory collects the changes of several batches. One bbolt transaction then writes them to
// the state file, together with the applied index. Readers see everything that is applied. The
// core ([FSM.ApplyBatch] is its shell) uses no clock, no randomness and no map order. With an
// incremental digest of the whole state, nodes can compare their states at equal indexes.
//
// A single function writes records (write.go). It rejects a change that increases the epoch by more
// than 1, that decreases the epoch or the forgotten floor, or that removes a record whose epochs
// could then be granted again. After an
// unknown entry, a local I/O error or a violated invariant, the FSM stops permanently: it
// changes nothing any more, and reports the error once to the node that opened it.
//
// # Limitations
//
// The state file is not durable. It is a cache of the log: never synced, deleted at open, and
// rebuilt from the snapshot and the log. Views show the state of this node. For a linearizable
// read, the caller has to confirm the leadership first (ReadIndex).
//
// # Layout
//
// A record's value has the record, the request id of its grant and the key's bounded history.
// Renewals do not rewrite it: they collect in a write-back cache (renewalbuffer.go) that readers
// overlay on the state file. The history of all keys, in log order, is an index to which
// each log entry appends once.
//
// Packages raftnet and internal/app/node import it. It imports lease, internal/state/query, which has the
// types of views, and internal/state/eventlog, which keeps the events of applied entries. Start reading at
// apply.go, which has the rules of owners; admin.go has those of operators. command.go, record.go
// and snapshot.go have the three permanent formats, and backup.go that of backups.
package fsm
