package proxy

import (
	"fmt"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/leasenode/leasenode/holder/holdermetrics"
)

// metricsHandler serves --metrics-addr.
func (p *proxy) metricsHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /metrics", func(w http.ResponseWriter, r *http.Request) {
		all := prometheus.Gatherers{p.metrics}
		if in := p.current.Load(); in != nil {
			all = append(all, in.metrics)
		}
		promhttp.HandlerFor(all, promhttp.HandlerOpts{}).ServeHTTP(w, r)
	})
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	mux.HandleFunc("GET /readyz", p.serveReadiness)
	return mux
}

func newProcessMetrics(failures prometheus.Collector) *prometheus.Registry {
	registry := prometheus.NewRegistry()
	registry.MustRegister(failures, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return registry
}

func newInstanceMetrics(in *instance) *prometheus.Registry {
	registry := prometheus.NewRegistry()
	registry.MustRegister(
		holdermetrics.NewCollector(in.replica.Holder()),
		holdermetrics.NewReplicaCollector(in.replica),
		holdermetrics.NewRouterCollector(in.router),
	)
	return registry
}

func newFailureCounter() *prometheus.CounterVec {
	return prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "leasenode_proxy_errors_total",
		Help: "Responses that the proxy has sent instead of the application, by reason.",
	}, []string{"reason"})
}
