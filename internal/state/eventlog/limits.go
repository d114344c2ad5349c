package eventlog

import (
	"cmp"
)

// Limits sets the memory limits and batch sizes of a [Log]. Zero fields take their defaults.
type Limits struct {
	// Events and Bytes limit the retained renewals, and separately all other events. Default:
	// 250,000 and 32 MiB. Renewals never get more than [maxRenewalBytes].
	Events, Bytes int
	// QueueBytes limits the applied entries that are not processed yet. Beyond it the log
	// drops all events and resynchronizes with the state. Default: 64 MiB.
	QueueBytes int

	// GroupEvents and GroupBytes are how much of a large log entry is published at a time. Expired leases are
	// processed GroupEvents at a time, too. Default: 1,000 and 1 MiB.
	GroupEvents, GroupBytes int

	// TargetEvents and TargetBytes are the soft limits of a batch that a watcher reads: it ends after the log entry
	// that reaches one. Default: 1,000 and 256 KiB.
	TargetEvents, TargetBytes int
	// BatchEvents and BatchBytes are its hard limits: it ends even within a log entry. Default: 10,000 and 1 MiB,
	// twice the mutations of the largest entry, so that its grants and releases arrive together.
	BatchEvents, BatchBytes int
	// Examined is how many events a watcher examines before it releases the lock. Default: 4,096.
	Examined int
}

func (b Limits) withDefaults() Limits {
	return Limits{
		Events:       cmp.Or(b.Events, 250_000),
		Bytes:        cmp.Or(b.Bytes, 32<<20),
		QueueBytes:   cmp.Or(b.QueueBytes, 64<<20),
		GroupEvents:  cmp.Or(b.GroupEvents, 1000),
		GroupBytes:   cmp.Or(b.GroupBytes, 1<<20),
		TargetEvents: cmp.Or(b.TargetEvents, 1000),
		TargetBytes:  cmp.Or(b.TargetBytes, 256<<10),
		BatchEvents:  cmp.Or(b.BatchEvents, 10_000),
		BatchBytes:   cmp.Or(b.BatchBytes, 1<<20),
		Examined:     cmp.Or(b.Examined, 4096),
	}
}

// maxRenewalBytes caps the ring of renewals. Each lease is renewed once to attach it to a session, so that ring
// is often full, although few watchers ask for renewals.
const maxRenewalBytes = 4 << 20
