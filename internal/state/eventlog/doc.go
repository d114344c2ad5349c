// Package eventlog turns the changes of the replicated log into events, keeps the most
// recent ones in memory, and serves them to watchers.
//
// # Guarantees
//
// The events are a pure function of the raft log: they are the same on every node, whatever
// snapshots it was restored from. A watcher gets them in log order, without gaps and without
// duplicates. The events of a log entry begin with the leases that its clock has expired, in
// the order of their end and key.
//
// Applying an entry never waits: it appends to a queue. The goroutine of the log and those of
// the watchers do the rest. A watcher is a position in the shared rings and has no queue of
// its own. One that falls too far behind gets [query.ErrTooSlow]. All memory is bounded,
// except for the expiry index: about 100 bytes and the key for each unexpired lease.
//
// # Limitations
//
// Events are kept within [Bounds] only, with separate bounds for renewals. After a restore,
// and when the queue exceeds its bound, the log resynchronizes with the state: all earlier
// events are lost, and watchers get [query.ErrRestored].
//
// # Layout
//
// log.go has the goroutine that processes entries, process.go makes the events of one entry,
// queue.go has the entries that wait. expiry.go is the expiry index, ring.go and cursor.go
// the kept events. watcher.go, read.go and subscription.go serve watchers.
//
// fsm, internal/app/node and test doubles of a state may import it. It imports internal/state/query,
// wakeup and lease.
package eventlog
