package node

import (
	"context"
	"fmt"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/api"
)

// metrics are the node-level metrics, which exist before the node joins its cluster.
type metrics struct {
	logger     hclog.Logger
	mismatches *prometheus.CounterVec
}

func newMetrics(logger hclog.Logger) *metrics {
	return &metrics{
		logger: logger,
		mismatches: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "leasenode_digest_mismatches_total",
			Help: "State digest mismatches between this node and a peer at the same log index, by peer.",
		}, []string{"peer"}),
	}
}

// register adds the metrics to the registry. The gauges are computed at each scrape, from health and from self,
// the API servers' view of this node.
func (m *metrics) register(registry prometheus.Registerer, self api.Config, health *api.Health) error {
	gauge := func(name, help string, value func() float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value)
	}
	roundTrip := prometheus.NewDesc("leasenode_peer_round_trip_seconds",
		"Typical duration of a recent ping to each member that responds, by peer.", []string{"peer"}, nil)
	collectors := []prometheus.Collector{
		m.mismatches,
		roundTripCollector{self.Condition, roundTrip},
		gauge("leasenode_ready", "Whether this node is ready (1) or not (0), as reported by /readyz.", func() float64 {
			if health.NotReady() == nil {
				return 1
			}
			return 0
		}),
		gauge("leasenode_has_leader", "Whether this node is the leader or knows the leader (1) or not (0).", func() float64 {
			if self.Serving() {
				return 1
			}
			return 0
		}),
		gauge("leasenode_members", "Number of cluster members known to this node.", func() float64 {
			return float64(len(self.Backend().Members()))
		}),
	}
	for _, c := range collectors {
		if err := registry.Register(c); err != nil {
			return fmt.Errorf("register node metrics: %w", err)
		}
	}
	return nil
}

// initPeers creates each peer's counter at zero, so that Prometheus sees its first increase.
func (m *metrics) initPeers(own string, members []api.Member) {
	for _, member := range members {
		if member.ID != own {
			m.mismatches.WithLabelValues(member.ID)
		}
	}
}

// mismatch records a digest mismatch with peer. The [digestChecker] decides which node stops.
func (m *metrics) mismatch(peer string, index uint64) {
	m.mismatches.WithLabelValues(peer).Inc()
	m.logger.Error("state digest mismatch with a peer", "peer", peer, "index", index)
}

// registerLogMetric exports [Deps.DroppedLogLines].
func (n *Node) registerLogMetric(context.Context) error {
	return n.deps.Registry.Register(prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "leasenode_log_lines_dropped_total",
		Help: "Log lines lost because standard error was too slow or could not be written.",
	}, func() float64 {
		if n.deps.DroppedLogLines == nil {
			return 0
		}
		return float64(n.deps.DroppedLogLines())
	}))
}

// roundTripCollector reports the ping time to each member that responds. It builds the series anew at each scrape.
// A GaugeVec would keep reporting the last value of a member that is gone.
type roundTripCollector struct {
	condition func() api.Condition
	desc      *prometheus.Desc
}

// Describe implements [prometheus.Collector].
func (c roundTripCollector) Describe(descs chan<- *prometheus.Desc) { descs <- c.desc }

// Collect implements [prometheus.Collector].
func (c roundTripCollector) Collect(metrics chan<- prometheus.Metric) {
	for id, d := range c.condition().RoundTrips {
		metrics <- prometheus.MustNewConstMetric(c.desc, prometheus.GaugeValue, d.Seconds(), id)
	}
}
