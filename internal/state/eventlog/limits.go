package eventlog

import (
	"cmp"
)

// Limits sets the memory limits and batch sizes of a [Log]. Zero fields take their defaults.
type Limits struct {
	// Events and Bytes limit the past events that the log retains for watchers. They apply twice: to the events of
	// renewals, and to all other events. Default: 250,000 and 32 MiB. Renewals never get more than [maxRenewalBytes].
	Events, Bytes int
	// QueueBytes limits the applied log entries that are not converted to events yet. Beyond it, the log drops all
	// events, and starts over from the current state. Default: 64 MiB.
	QueueBytes int

	// GroupEvents and GroupBytes limit how many events of a large log entry are published at a time. Expired leases are
	// processed GroupEvents at a time, too. Default: 1,000 and 1 MiB.
	GroupEvents, GroupBytes int

	// A watcher reads events in batches. TargetEvents and TargetBytes are the soft limits of a batch: when it reaches
	// one of them, it still takes the rest of the current log entry. Default: 1,000 and 256 KiB.
	TargetEvents, TargetBytes int
	// BatchEvents and BatchBytes are the hard limits, at which a batch ends even within a log entry. Default: 10,000
	// and 1 MiB. That is twice the mutations of the largest entry, so an entry's grants and releases arrive together.
	BatchEvents, BatchBytes int
	// Examined is how many events a watcher examines before it releases the log's lock. Default: 4,096.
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

// maxRenewalBytes limits the retained events of renewals. They would often fill a larger limit, because each lease is
// renewed once to attach it to a session, yet few watchers ask for them.
const maxRenewalBytes = 4 << 20
