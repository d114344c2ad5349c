// Package topgauge exports a gauge with a label that has an unbounded number of values, such as
// identities. Each scrape has only the largest series.
package topgauge

import (
	"cmp"
	"maps"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
)

// MaxSeries limits the series of one scrape.
const MaxSeries = 100

type collector struct {
	desc *prometheus.Desc
	read func() map[string]int
}

// New returns a gauge with one label. Each scrape calls read for a copy of the values by label.
func New(opts prometheus.GaugeOpts, label string, read func() map[string]int) prometheus.Collector {
	return &collector{prometheus.NewDesc(opts.Name, opts.Help, []string{label}, nil), read}
}

func (c *collector) Describe(to chan<- *prometheus.Desc) { to <- c.desc }

func (c *collector) Collect(to chan<- prometheus.Metric) {
	values := c.read()
	labels := slices.SortedFunc(maps.Keys(values), func(a, b string) int {
		return cmp.Or(cmp.Compare(values[b], values[a]), cmp.Compare(a, b))
	})
	for _, label := range labels[:min(len(labels), MaxSeries)] {
		// A label that is not valid UTF-8 must not fail the scrape.
		m, err := prometheus.NewConstMetric(c.desc, prometheus.GaugeValue, float64(values[label]), label)
		if err == nil {
			to <- m
		}
	}
}
