package holdermetrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/holder/ondemand"
)

// NewReplicaCollector is like [NewCollector] for the keys of r. It does not include [ondemand.Replica.Holder].
// It is as unstable as package ondemand.
func NewReplicaCollector[T any](r *ondemand.Replica[T]) prometheus.Collector {
	keys := prometheus.NewDesc("leasenode_replica_keys", "Keys that have started and are not stopping.", nil, nil)
	peers := prometheus.NewDesc("leasenode_replica_peers", "Other replicas to which this one can move keys.", nil, nil)
	accepting := prometheus.NewDesc("leasenode_replica_accepting", "Whether the replica takes new keys.", nil, nil)
	moves := prometheus.NewDesc("leasenode_replica_moves_total",
		"Keys that the replica has given up.", []string{"reason"}, nil)
	return prometheus.CollectorFunc(func(ch chan<- prometheus.Metric) {
		m := r.Metrics()
		accepts := 0.0
		if m.Accepting {
			accepts = 1
		}
		ch <- prometheus.MustNewConstMetric(keys, prometheus.GaugeValue, float64(m.Keys))
		ch <- prometheus.MustNewConstMetric(peers, prometheus.GaugeValue, float64(m.Peers))
		ch <- prometheus.MustNewConstMetric(accepting, prometheus.GaugeValue, accepts)
		for reason, n := range m.Moves {
			ch <- prometheus.MustNewConstMetric(moves, prometheus.CounterValue, float64(n), string(reason))
		}
	})
}
