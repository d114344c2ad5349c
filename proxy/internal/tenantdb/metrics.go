package tenantdb

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// Metrics describes all databases of a process together.
type Metrics struct {
	databases, standbyFailing       prometheus.Gauge
	waits, restores                 prometheus.Histogram
	uploadFailures, restoreFailures prometheus.Counter
	droppedHistory                  *prometheus.CounterVec
	manager                         atomic.Pointer[Manager] // set by NewManager
}

// NewMetrics registers the metrics with r, unless r is nil.
func NewMetrics(r prometheus.Registerer) *Metrics {
	factory := promauto.With(r)
	seconds := []float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60, 300}
	droppedHistory := factory.NewCounterVec(prometheus.CounterOpts{
		Name: "leasenode_proxy_sqlite_history_dropped_total",
		Help: "Times that earlier versions of a database were given up before their retention had ended.",
	}, []string{"reason"})
	for _, reason := range []string{droppedForLimit, droppedForSpace, droppedForDamage, droppedForError} {
		droppedHistory.WithLabelValues(reason)
	}
	m := &Metrics{
		droppedHistory: droppedHistory,
		databases: factory.NewGauge(prometheus.GaugeOpts{
			Name: "leasenode_proxy_sqlite_databases",
			Help: "Databases that are open.",
		}),
		standbyFailing: factory.NewGauge(prometheus.GaugeOpts{
			Name: "leasenode_proxy_sqlite_standby_failing",
			Help: "1 while a standby cannot keep its copy of the database current, else 0.",
		}),
		waits: factory.NewHistogram(prometheus.HistogramOpts{
			Name:    "leasenode_proxy_sqlite_wait_seconds",
			Help:    "Time that output has waited for commits to be stored, if it had to wait.",
			Buckets: seconds,
		}),
		restores: factory.NewHistogram(prometheus.HistogramOpts{
			Name:    "leasenode_proxy_sqlite_restore_seconds",
			Help:    "Time to restore or create the database of a starting key.",
			Buckets: seconds,
		}),
		uploadFailures: factory.NewCounter(prometheus.CounterOpts{
			Name: "leasenode_proxy_sqlite_upload_failures_total",
			Help: "Failed attempts to upload, compact or delete, because of the store or the local disk, and vanished objects.",
		}),
		restoreFailures: factory.NewCounter(prometheus.CounterOpts{
			Name: "leasenode_proxy_sqlite_restore_failures_total",
			Help: "Starts of a key that have failed because its database could not be restored.",
		}),
	}
	factory.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "leasenode_proxy_sqlite_unused_databases",
		Help: "Open databases for which the application has responded several times without reading them.",
	}, m.unusedDatabases)
	return m
}

func (m *Metrics) unusedDatabases() (count float64) {
	manager := m.manager.Load()
	if manager == nil {
		return 0
	}
	manager.mu.Lock()
	defer manager.mu.Unlock()
	for _, d := range manager.open {
		if d.responses.Load() >= unusedResponses {
			count++
		}
	}
	return count
}
