package proxy

import (
	"fmt"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/leasenode/leasenode/holder/holdermetrics"
	"github.com/leasenode/leasenode/proxy/internal/health"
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
	mux.HandleFunc("GET /debug/pprof/", func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, `the profiles have a loopback port of their own; find "profiles are available" in the proxy's log`, http.StatusNotFound)
	})
	return mux
}

// processMetrics are the metrics that outlive a restart of the application.
type processMetrics struct {
	*prometheus.Registry
	requests        prometheus.Counter
	failures        *prometheus.CounterVec
	ownerWait       prometheus.Histogram
	application     prometheus.Histogram
	commandFailures prometheus.Counter
}

func newProcessMetrics(verdict func() health.Verdict) processMetrics {
	registry := prometheus.NewRegistry()
	registry.MustRegister(
		collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		newHealthCollector(verdict),
	)

	factory := promauto.With(registry)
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
		application: factory.NewHistogram(prometheus.HistogramOpts{
			Name:    "leasenode_proxy_application_seconds",
			Help:    "Time that requests waited for this proxy's application.",
			Buckets: prometheus.ExponentialBuckets(0.001, 2, 16),
		}),
		commandFailures: factory.NewCounter(prometheus.CounterOpts{
			Name: "leasenode_proxy_command_failures_total",
			Help: "Starts and runs of the leader's command that have failed.",
		}),
	}
	// Every series starts at 0, or rate() would miss its first errors.
	for _, rule := range failureRules {
		metrics.failures.WithLabelValues(rule.reason)
	}
	return metrics
}

func newHealthCollector(verdict func() health.Verdict) prometheus.Collector {
	state := prometheus.NewDesc("leasenode_proxy_health",
		"Always 1. The labels say whether the replica can serve its tenants, and why not.", []string{"state", "reason"}, nil)
	ready := prometheus.NewDesc("leasenode_proxy_ready", "Whether /readyz succeeds.", nil, nil)
	return prometheus.CollectorFunc(func(metrics chan<- prometheus.Metric) {
		v := verdict()
		isReady := 0.0
		if v.Ready() {
			isReady = 1
		}
		metrics <- prometheus.MustNewConstMetric(state, prometheus.GaugeValue, 1, string(v.State), v.Reason.String())
		metrics <- prometheus.MustNewConstMetric(ready, prometheus.GaugeValue, isReady)
	})
}

func newInstanceMetrics(inst *instance) *prometheus.Registry {
	registry := prometheus.NewRegistry()
	registry.MustRegister(
		holdermetrics.NewCollector(inst.replica.Holder()),
		holdermetrics.NewReplicaCollector(inst.replica),
	)
	return registry
}
