package node

import (
	"context"
	"fmt"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/api"
)

// metrics are those of a node as a whole: they are there before it takes part in its
// cluster.
type metrics struct {
	logger     hclog.Logger
	mismatches *prometheus.CounterVec
}

func newMetrics(logger hclog.Logger) *metrics {
	return &metrics{logger: logger, mismatches: prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "leasenode_digest_mismatches_total",
		Help: "Times that the state of a peer was found to differ from this node's at the same log index, by peer.",
	}, []string{"peer"})}
}

// register adds the metrics to the registry; the gauges read from n.
func (m *metrics) register(registry prometheus.Registerer, n api.Node, health *api.Health) error {
	gauge := func(name, help string, value func() float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value)
	}
	for _, c := range []prometheus.Collector{
		m.mismatches,
		roundTripCollector{n.Condition, prometheus.NewDesc("leasenode_peer_round_trip_seconds", "Typical duration of a recent ping to each member that responds, by peer.", []string{"peer"}, nil)},
		gauge("leasenode_ready", "1 while this node is ready, as in /readyz, else 0.", func() float64 {
			if health.NotReady() == nil {
				return 1
			}
			return 0
		}),
		gauge("leasenode_has_leader", "1 while this node leads or knows the leader, and so can serve, else 0.", func() float64 {
			if n.Serving() {
				return 1
			}
			return 0
		}),
		gauge("leasenode_members", "Members of the cluster, as this node knows them.", func() float64 { return float64(len(n.Backend().Members())) }),
	} {
		if err := registry.Register(c); err != nil {
			return fmt.Errorf("register the metrics of the node: %w", err)
		}
	}
	return nil
}

// expect has the counters of all peers exist: an increase from nothing is none to
// Prometheus.
func (m *metrics) expect(own string, members []api.Member) {
	for _, member := range members {
		if member.ID != own {
			m.mismatches.WithLabelValues(member.ID)
		}
	}
}

// mismatch counts that the state of peer differs from this node's at a log index. The
// [digestChecker] decides which node stops.
func (m *metrics) mismatch(peer string, index uint64) {
	m.mismatches.WithLabelValues(peer).Inc()
	m.logger.Error("the state of a peer differs from this node's at the same log index", "peer", peer, "index", index)
}

// registerLogMetric exports [Parts].DroppedLogLines.
func (n *Node) registerLogMetric(context.Context) error {
	return n.parts.Registry.Register(prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "leasenode_log_lines_dropped_total",
		Help: "Log lines lost because standard error was too slow or could not be written.",
	}, func() float64 {
		if n.parts.DroppedLogLines == nil {
			return 0
		}
		return float64(n.parts.DroppedLogLines())
	}))
}

// roundTripCollector has a series for each member that responds, so that none outlives its member.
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
