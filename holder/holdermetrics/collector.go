// Package holdermetrics exports the metrics of a [holder.Holder] or a replica to Prometheus:
//
//	prometheus.MustRegister(holdermetrics.NewCollector(h))
//
// It is a separate package so that other programs do not link Prometheus. No metric has a label
// per key. docs/reference/metrics.md lists the metrics.
package holdermetrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

type collector struct {
	holder *holder.Holder

	held, deadline, latency, fences, renewed, failed, lost *prometheus.Desc
}

// NewCollector returns a collector for h. It is safe for concurrent use, and never calls the cluster.
// To register several, give each a label with [prometheus.WrapRegistererWith].
func NewCollector(h *holder.Holder) prometheus.Collector {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc("leasenode_holder_"+name, help, labels, nil)
	}
	return &collector{
		holder:   h,
		held:     desc("leases_held", "Leases that are held, excluding fenced ones."),
		deadline: desc("time_to_deadline_seconds", "Time until the earliest deadline of a held lease."),
		latency:  desc("renewal_duration_seconds", "Duration of renewal requests, including retries and failures."),
		fences:   desc("fences_total", "Times that a held lease reached its deadline or was lost.", "cause"),
		renewed:  desc("renewals_total", "Successful renewals of a lease or of the session."),
		failed:   desc("failures_total", "Failed renewals, and acquire attempts that no node served."),
		lost:     desc("leases_lost_total", "Leases that were lost permanently."),
	}
}

func histogram(desc *prometheus.Desc, h holder.Histogram) prometheus.Metric {
	buckets := map[float64]uint64{}
	for bound, n := range h.Buckets {
		buckets[bound.Seconds()] = n
	}
	return prometheus.MustNewConstHistogram(desc, h.Count, h.Sum.Seconds(), buckets)
}

func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{c.held, c.deadline, c.latency, c.fences, c.renewed, c.failed, c.lost} {
		ch <- desc
	}
}

func (c *collector) Collect(ch chan<- prometheus.Metric) {
	m := c.holder.Metrics()
	stats := c.holder.Stats()
	ch <- prometheus.MustNewConstMetric(c.held, prometheus.GaugeValue, float64(m.Held))
	if m.Held > 0 { // a 0 would trigger alerts on every standby replica
		ch <- prometheus.MustNewConstMetric(c.deadline, prometheus.GaugeValue, m.MinRemaining.Seconds())
	}

	ch <- histogram(c.latency, m.RenewalLatency)
	// Every series starts at 0, or increase() would miss the first fence.
	for _, cause := range []lease.FenceCause{
		lease.CauseUnreachable, lease.CauseRejected, lease.CauseExpired,
		lease.CauseSuperseded, lease.CauseEvicted, lease.CauseRolledBack,
	} {
		ch <- prometheus.MustNewConstMetric(c.fences, prometheus.CounterValue, float64(m.Fences[cause]), string(cause))
	}
	ch <- prometheus.MustNewConstMetric(c.renewed, prometheus.CounterValue, float64(stats.Renewed))
	ch <- prometheus.MustNewConstMetric(c.failed, prometheus.CounterValue, float64(stats.Failed))
	ch <- prometheus.MustNewConstMetric(c.lost, prometheus.CounterValue, float64(stats.Lost))
}
