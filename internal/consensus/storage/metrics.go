package storage

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// metrics holds the Prometheus metrics of one node's storage. They are registered while
// it is open.
type metrics struct {
	registry prometheus.Registerer
	calls    *prometheus.HistogramVec
	hangs    prometheus.Counter
	failures prometheus.Counter
	rejected prometheus.Counter
	// unsaved counts unfinished snapshots, by source.
	unsaved    *prometheus.CounterVec
	registered []prometheus.Collector
}

func newMetrics(registry prometheus.Registerer) *metrics {
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}
	m := &metrics{
		registry: registry,
		calls: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "leasenode_storage_op_seconds",
			Help:    "Duration of raft log and vote storage operations, by op.",
			Buckets: prometheus.ExponentialBuckets(0.00005, 2, 18), // to 6.6 s
		}, []string{"op"}),
		hangs: counter("leasenode_storage_hangs_total", "1 after a disk operation has hung, which stops the node."),
		failures: counter("leasenode_storage_failures_total",
			"1 once a write, fsync or read has failed; the node then stops."),
		rejected: counter("leasenode_storage_rejected_total", "Writes rejected because the disk is full."),
		unsaved: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "leasenode_snapshot_failures_total",
			Help: "Failed snapshots, by source: taken locally or received from the leader.",
		}, []string{"source"}),
	}
	for _, source := range []snapshotSource{taken, received} {
		m.unsaved.WithLabelValues(string(source))
	}
	return m
}

// snapshotSource is the origin of a snapshot, as a label.
type snapshotSource string

const (
	// taken: a snapshot of this node's own state. The log grows until one is finished.
	taken snapshotSource = "taken"
	// received: a snapshot from the leader, which sends another if this one is interrupted.
	received snapshotSource = "received"
)

func (m *metrics) unfinished(source snapshotSource) { m.unsaved.WithLabelValues(string(source)).Inc() }

// register adds the metrics to the registry; the gauges read from s.
func (m *metrics) register(s *Stores) error {
	gauge := func(name, help string, value func() float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value)
	}
	for _, c := range []prometheus.Collector{
		m.calls, m.hangs, m.failures, m.rejected, m.unsaved,
		gauge("leasenode_disk_full", "1 while the disk is full and writes are rejected, else 0.", func() float64 {
			if s.Full() {
				return 1
			}
			return 0
		}),
		gauge("leasenode_disk_free_bytes",
			"Free bytes on the disk of the data directory; NaN if unknown.",
			s.space.freeBytes),
		gauge("leasenode_log_bytes", "Size on disk of the raft log.", func() float64 {
			return float64(sizeOf(s.store.path))
		}),
		gauge("leasenode_log_entries", "Entries in the raft log.", func() float64 {
			if h := s.store.metadata(); h.first > 0 {
				return float64(h.last - h.first + 1)
			}
			return 0
		}),
		gauge("leasenode_snapshot_age_seconds", "Age of the newest snapshot; 0 if there is none.", func() float64 {
			if newest := s.snapshots.newest.Load(); newest != nil {
				return time.Since(newest.Created).Seconds()
			}
			return 0
		}),
		gauge("leasenode_snapshot_bytes", "Size of the newest snapshot; 0 if there is none.", func() float64 {
			return float64(s.SnapshotBytes())
		}),
	} {
		if err := m.registry.Register(c); err != nil {
			m.unregister()
			return err
		}
		m.registered = append(m.registered, c)
	}
	return nil
}

func (m *metrics) unregister() {
	for _, c := range m.registered {
		m.registry.Unregister(c)
	}
}
