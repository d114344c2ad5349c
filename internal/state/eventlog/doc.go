// Package eventlog turns applied log entries into events, retains the most recent ones in memory,
// and serves them to watchers.
//
// # Terms
//
//   - An event reports a change of one lease, such as an acquire, a release or an expiry. A raft log entry can
//     have any number of events. An event's order is its number within its entry, from 1.
//   - A position is a point in the sequence of all events: a log index and an order.
//   - There are two classes of events: renewals, and "lifecycle" events, which are all others.
//   - A ring retains the recent events of one class. It stores them in groups, each from one log entry.
//   - The head is the last entry whose events are all in the rings. A large entry is published in several
//     groups, so the end of the rings can be beyond the head.
//   - A watcher reads the events of one key or prefix for a client, one batch at a time.
//
// # Guarantees
//
// Events are a pure function of the raft log: they are identical on every node, regardless of the
// snapshots it restored. A watcher receives them in log order, without gaps or duplicates. The
// events of a log entry start with the leases that expired at its timestamp, ordered by expiry and
// key.
//
// Applying an entry never blocks: it only appends to a queue, which a separate goroutine drains. A
// watcher is a cursor into shared ring buffers and has no queue of its own. If it falls too far
// behind it gets [query.ErrTooSlow]. Memory is limited except for the expiry index, which takes
// about 50 bytes plus the key for each standalone lease. The leases of a session are read from the
// state when it expires.
//
// # Limitations
//
// Events are retained only within [Limits], which apply to renewals separately. After a snapshot
// restore or a queue overflow, the log resynchronizes with the state: older events are lost, and
// watchers get [query.ErrRestored].
//
// # Layout
//
// Start at log.go, which runs the goroutine. queue.go holds pending entries, and process.go
// generates their events, with priorstate.go and publish.go.
// expiry.go is the expiry index; ring.go and cursor.go store events.
// watcher.go, read.go and subscription.go serve watchers.
package eventlog
