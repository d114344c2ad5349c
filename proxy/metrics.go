package proxy

import (
	"fmt"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/leasenode/leasenode/holder/holdermetrics"
)

// metricsHandler serves --metrics-addr.
func (p *proxy) metricsHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /metrics", func(w http.ResponseWriter, r *http.Request) {
		all := prometheus.Gatherers{p.metrics}
		if inst := p.current.Load(); inst != nil {
			all = append(all, inst.metrics)
		}
		promhttp.HandlerFor(all, promhttp.HandlerOpts{}).ServeHTTP(w, r)
	})
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	mux.HandleFunc("GET /readyz", p.serveReadiness)
	return mux
}

// processMetrics are the metrics that outlive a restart of the application.
type processMetrics struct {
	*prometheus.Registry
	requests  prometheus.Counter
	failures  *prometheus.CounterVec
	ownerWait prometheus.Histogram
}

func newProcessMetrics(checkReadiness func() error) processMetrics {
	registry := prometheus.NewRegistry()
	registry.MustRegister(
		collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
	)

	factory := promauto.With(registry)
	factory.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "leasenode_proxy_ready",
		Help: "Whether /readyz succeeds.",
	}, func() float64 {
		if checkReadiness() != nil {
			return 0
		}
		return 1
	})
	metrics := processMetrics{
		Registry: registry,
		requests: factory.NewCounter(prometheus.CounterOpts{
			Name: "leasenode_proxy_requests_total",
			Help: "Requests from clients, excluding those that another proxy has forwarded.",
		}),
		failures: factory.NewCounterVec(prometheus.CounterOpts{
			Name: "leasenode_proxy_errors_total",
			Help: "Responses that the proxy has sent instead of the application, by reason.",
		}, []string{"reason"}),
		ownerWait: factory.NewHistogram(prometheus.HistogramOpts{
			Name:    "leasenode_proxy_owner_wait_seconds",
			Help:    "Time that requests waited for an owner, unless their key was being served locally.",
			Buckets: prometheus.ExponentialBuckets(0.001, 2, 16),
		}),
	}
	// Every series starts at 0, or rate() would miss its first errors.
	for _, rule := range failureRules {
		metrics.failures.WithLabelValues(rule.reason)
	}
	return metrics
}

func newInstanceMetrics(inst *instance) *prometheus.Registry {
	registry := prometheus.NewRegistry()
	registry.MustRegister(
		holdermetrics.NewCollector(inst.replica.Holder()),
		holdermetrics.NewReplicaCollector(inst.replica),
	)
	return registry
}
