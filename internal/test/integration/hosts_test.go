package integration_test

import (
	"net/http"
	"os"
	"testing"

	"github.com/leasenode/leasenode/node"
)

func TestForeignHostsAreRejected(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	metrics, web := c.Reserve(), c.APIs[0]
	c.change = func(cfg *node.Config, _ *node.Deps) {
		cfg.MetricsAddr, cfg.AllowedHosts = metrics, []string{"leases.example"}
		cfg.APIListen, cfg.APIAddr = cfg.APIAddr, "n1:7201"
	}
	c.startAll()
	machine, _ := os.Hostname()
	for host, allowed := range map[string]bool{machine: true, "10.0.0.1:80": true, "n1:7301": true, "Leases.Example.": true, "evil.example": false, "n1.evil.example": false} {
		for page, open := range map[string]bool{web + "/": false, web + "/v1/status": false, metrics + "/metrics": false, metrics + "/debug/pprof/": false, metrics + "/livez": true} {
			request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+page, nil)
			if err != nil {
				t.Fatal(err)
			}
			request.Host, request.Close = host, true
			response, err := http.DefaultClient.Do(request)
			if err != nil {
				t.Fatal(err)
			}
			_ = response.Body.Close()
			if (response.StatusCode == http.StatusOK) != (allowed || open) {
				t.Errorf("%s with the host %s: %s", page, host, response.Status)
			}
		}
	}
}
