package node_test

import (
	"net/http"
	"testing"

	"github.com/leasenode/leasenode/internal/app/node"
	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/test/porttest"
)

func TestForeignHostsAreRejected(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	port := porttest.Row(t, 2)
	metrics, web := portblock.Addr(port), portblock.Addr(port+1)
	c.change = func(cfg *node.Config, _ *node.Deps) {
		cfg.HTTPAddr, cfg.WebAddr, cfg.AllowedHosts = metrics, web, []string{"leases.example"}
		cfg.APIListen, cfg.APIAddr = cfg.APIAddr, "n1:7201"
	}
	c.startAll()
	for host, allowed := range map[string]bool{"10.0.0.1:80": true, "n1:7301": true, "Leases.Example.": true, "evil.example": false, "n1.evil.example": false} {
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
