package admission

import (
	"errors"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/internal/base/topgauge"
	"github.com/leasenode/leasenode/lease"
)

// maxLabels limits the identities that a counter names. Later ones share otherLabel.
const (
	maxLabels  = 200
	otherLabel = "@other"
)

// metrics has the Prometheus metrics of [Quotas], labeled by identity.
type metrics struct {
	requests, rejections *prometheus.CounterVec
	openWatches          prometheus.Collector
	// requesters and rejected have the labels of the two counters. With one shared set, well-behaved identities
	// could use up all labels, and an identity that exceeds its quota would appear only as otherLabel.
	requesters, rejected labelSet
}

func newMetrics(watches func() map[string]int) *metrics {
	return &metrics{
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "leasenode_quota_requests_total",
			Help: "Admitted requests to this node that count against a rate quota, by identity.",
		}, []string{"identity"}),
		rejections: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "leasenode_quota_rejections_total",
			Help: "Requests to this node that exceeded a quota, by identity and quota.",
		}, []string{"identity", "quota"}),
		openWatches: topgauge.New(prometheus.GaugeOpts{
			Name: "leasenode_quota_watches",
			Help: "Watches on this node, for the identities with the most.",
		}, "identity", watches),
	}
}

// Register registers the metrics.
func (m *metrics) Register(r prometheus.Registerer) error {
	return errors.Join(r.Register(m.requests), r.Register(m.rejections), r.Register(m.openWatches))
}

// Observe counts err if it is a rejection by any quota, including those that the leader enforces.
func (m *metrics) Observe(identity string, err error) {
	if e, ok := errors.AsType[*lease.ExhaustedError](err); ok && e.Quota != "" {
		m.rejections.WithLabelValues(m.rejected.label(identity), string(e.Quota)).Inc()
	}
}

func (m *metrics) countAdmitted(identity string) {
	m.requests.WithLabelValues(m.requesters.label(identity)).Inc()
}

// labelSet has the identities that have a label of their own.
type labelSet struct {
	mu   sync.Mutex
	seen map[string]bool
}

// label returns identity if it is among the first maxLabels that s has seen, and otherwise otherLabel.
func (s *labelSet) label(identity string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.seen[identity] && len(s.seen) >= maxLabels {
		return otherLabel
	}
	if s.seen == nil {
		s.seen = map[string]bool{}
	}
	s.seen[identity] = true
	return identity
}
