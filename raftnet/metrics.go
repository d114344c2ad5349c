package raftnet

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/internal/base/topgauge"
	"github.com/leasenode/leasenode/raftnet/internal/failover"
)

// Metrics holds the Prometheus metrics of one node's consensus. Use one per node.
type Metrics struct {
	registry        prometheus.Registerer
	entries         *prometheus.CounterVec
	mutations       prometheus.Histogram
	commit          prometheus.Histogram
	rounds          prometheus.Counter
	failovers       *prometheus.CounterVec
	handoffs        *prometheus.CounterVec
	rejected        prometheus.Counter
	retired         prometheus.Counter
	integrityChecks prometheus.Histogram
	gauges          []prometheus.Collector
}

// NewMetrics registers the metrics with registry, and panics if one is already registered.
func NewMetrics(registry prometheus.Registerer) *Metrics {
	m := &Metrics{
		registry: registry,
		entries: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "leasenode_entries_total",
			Help: "Log entries proposed by this node, by outcome: applied, not_done, or unknown.",
		}, []string{"outcome"}),
		mutations: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "leasenode_batch_size",
			Help:    "Mutations per applied log entry proposed by this node.",
			Buckets: prometheus.ExponentialBuckets(1, 2, 12),
		}),
		commit: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "leasenode_commit_seconds",
			Help:    "Time from proposing a log entry to applying it.",
			Buckets: prometheus.ExponentialBuckets(0.00025, 2, 16),
		}),
		rounds: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "leasenode_read_index_rounds_total",
			Help: "ReadIndex rounds in which a quorum confirmed this node's leadership.",
		}),
		failovers: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "leasenode_failover_events_total",
			Help: "Decisions of the failure detector: suspected, recovered, campaigned, handed_over or handed_over_priority.",
		}, []string{"event"}),
	}
	m.handoffs = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "leasenode_handoffs_total",
		Help: "Grants delivered to waiting acquires, by what freed the key: release, expiry, or named (a release to a named owner).",
	}, []string{"cause"})
	m.retired = prometheus.NewCounter(prometheus.CounterOpts{
		Name: "leasenode_retired_keys_total",
		Help: "Idle keys retired by this node as leader.",
	})
	m.rejected = prometheus.NewCounter(prometheus.CounterOpts{
		Name: "leasenode_admission_rejections_total",
		Help: "Acquires that this node, as the leader, rejected because the cluster was saturated.",
	})
	m.integrityChecks = prometheus.NewHistogram(prometheus.HistogramOpts{
		Name:    "leasenode_integrity_check_seconds",
		Help:    "Duration of successful periodic integrity checks of the state file.",
		Buckets: prometheus.ExponentialBuckets(0.001, 4, 9),
	})

	// Create every series now, so that it is exported as 0 before its first event.
	events := []failover.Event{failover.Suspected, failover.Recovered, failover.Campaigned, transferStarted, priorityTransferStarted}
	for _, event := range events {
		m.failovers.WithLabelValues(string(event))
	}
	for _, outcome := range []entryOutcome{entryApplied, entryNotDone, entryUnknown} {
		m.entries.WithLabelValues(string(outcome))
	}

	for _, why := range []grantCause{causeRelease, causeExpiry, causeNamed} {
		m.handoffs.WithLabelValues(string(why))
	}
	registry.MustRegister(
		m.entries,
		m.mutations,
		m.commit,
		m.rounds,
		m.failovers,
		m.handoffs,
		m.retired,
		m.rejected,
		m.integrityChecks,
	)
	return m
}

// entryOutcome is the outcome of a proposed entry, as a label.
type entryOutcome string

const (
	entryApplied entryOutcome = "applied"
	// entryNotDone: rejected by raft, or stamped in an earlier term. It has certainly had no effect.
	entryNotDone entryOutcome = "not_done"
	// entryUnknown: may still be applied.
	entryUnknown entryOutcome = "unknown"
)

// entry counts a proposed entry. Only an applied one has a batch size and a commit time.
func (m *Metrics) entry(outcome entryOutcome, mutations int, took time.Duration) {
	m.entries.WithLabelValues(string(outcome)).Inc()
	if outcome != entryApplied {
		return
	}
	m.mutations.Observe(float64(mutations))
	m.commit.Observe(took.Seconds())
}

// confirmed counts a round of heartbeats in which a quorum confirmed this node's leadership.
func (m *Metrics) confirmed() { m.rounds.Inc() }

// transferStarted is the event of a slow leader that starts a leadership transfer.
const transferStarted failover.Event = "handed_over"

// priorityTransferStarted is the event of a leader that starts a transfer to a voter with a higher priority.
const priorityTransferStarted failover.Event = "handed_over_priority"

func (m *Metrics) failoverEvent(e failover.Event) { m.failovers.WithLabelValues(string(e)).Inc() }

func (m *Metrics) grantedToWaiter(why grantCause) { m.handoffs.WithLabelValues(string(why)).Inc() }

// registerGauges registers the gauges, which read from n.
func (m *Metrics) registerGauges(n *Node) {
	gauge := func(name, help string, value func() float64) {
		m.gauges = append(m.gauges, prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value))
	}
	addLeaderGauges(n, gauge)
	addStateGauges(n, gauge)
	addLogGauges(n, gauge)

	m.gauges = append(m.gauges,
		topgauge.New(prometheus.GaugeOpts{
			Name: "leasenode_quota_waiters",
			Help: "Waiters on the leader, for the identities or addresses with the most.",
		}, "identity", n.waits.waitersByFlow),
		topgauge.New(prometheus.GaugeOpts{
			Name: "leasenode_quota_keys",
			Help: "Keys under the largest prefixes with a key quota.",
		}, "prefix", n.cfg.FSM.QuotaKeys),
	)
	m.registry.MustRegister(m.gauges...)
}

func (m *Metrics) unregisterGauges() {
	for _, g := range m.gauges {
		m.registry.Unregister(g)
	}
}

// gaugeAdder adds a gauge, whose value is read at each scrape.
type gaugeAdder func(name, help string, value func() float64)

func addLeaderGauges(n *Node, gauge gaugeAdder) {
	gauge("leasenode_is_leader",
		"1 if this node is the leader and its term's opening entry is applied, else 0.",
		func() float64 {
			if n.IsLeader() {
				return 1
			}
			return 0
		})
	gauge("leasenode_saturation_ratio",
		"How late renewals make the leader, relative to the level at which it rejects new leases; 0 on followers.",
		func() float64 {
			if !n.IsLeader() {
				return 0
			}
			return n.load.saturation()
		})
	gauge("leasenode_term", "Current raft term.", func() float64 { return float64(n.Term()) })
	gauge("leasenode_proposal_queue_bytes",
		"Bytes of requests waiting to be proposed; 0 on followers.",
		func() float64 {
			return float64(n.proposer.queue.size())
		})
	gauge("leasenode_waiters", "Acquires waiting for a key on this node; 0 on followers.", func() float64 {
		return float64(n.waits.counts.total.Load())
	})
}

func addStateGauges(n *Node, gauge gaugeAdder) {
	gauge("leasenode_applied_index", "Index of the last applied log entry.", func() float64 {
		return float64(n.cfg.FSM.AppliedIndex())
	})
	gauge("leasenode_keys", "Keys that have been granted and not retired.", func() float64 {
		return float64(n.cfg.FSM.Keys())
	})
	gauge("leasenode_leases_held", "Leases held as of the last applied entry.", func() float64 {
		return float64(n.cfg.FSM.EventLog().Held())
	})
	gauge("leasenode_max_keys",
		"Maximum number of keys, from the max-keys setting. 0 until this node has applied the cluster's first entry.",
		func() float64 {
			settings, _ := n.cfg.FSM.Settings()
			return float64(settings.MaxKeys)
		})
	gauge("leasenode_sessions", "Unexpired sessions as of the last applied entry.", func() float64 {
		return float64(n.cfg.FSM.LiveSessions())
	})
	gauge("leasenode_max_sessions",
		"Maximum number of sessions, from the max-sessions setting. 0 until this node has applied the cluster's first entry.",
		func() float64 {
			settings, _ := n.cfg.FSM.Settings()
			return float64(settings.MaxSessions)
		})
	gauge("leasenode_restoring",
		"1 while acquires are rejected because a restore is unfinished or its hold-off is running, else 0.",
		func() float64 {
			if _, restoring := n.cfg.FSM.Restoring(); restoring {
				return 1
			}
			return 0
		})
	gauge("leasenode_hold_off_remaining_seconds",
		"Remaining hold-off after a restore; 0 if there is none or the restore is unfinished.",
		func() float64 {
			holdOff, _ := n.cfg.FSM.Restoring()
			return holdOff.Seconds()
		})
	gauge("leasenode_state_bytes", "Size of the state file: all keys and their histories.", func() float64 {
		return float64(n.cfg.FSM.Bytes())
	})
	gauge("leasenode_event_bytes",
		"Bytes of events retained for watchers, including applied entries not yet converted to events.",
		func() float64 {
			return float64(n.cfg.FSM.EventLog().Bytes())
		})
}

func addLogGauges(n *Node, gauge gaugeAdder) {
	gauge("leasenode_log_data_bytes", "Bytes of entries in the raft log.", func() float64 {
		bytes, _ := n.raft.Log.After(0)
		return float64(bytes)
	})
	gauge("leasenode_log_replay_bytes",
		"Bytes of log entries after the newest snapshot, which a restart replays.",
		func() float64 {
			bytes, _ := n.raft.Log.After(n.raft.SnapshotIndex())
			return float64(bytes)
		})
	gauge("leasenode_log_cache_bytes", "Bytes of log entries cached in memory.", func() float64 {
		return float64(n.raft.Log.CachedSize())
	})
	gauge("leasenode_log_replay_entries",
		"Log entries after the newest snapshot, which a restart replays.",
		func() float64 {
			_, entries := n.raft.Log.After(n.raft.SnapshotIndex())
			return float64(entries)
		})
}
