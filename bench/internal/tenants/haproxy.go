package tenants

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"

	"github.com/leasenode/leasenode/bench/internal/sut"
	"github.com/leasenode/leasenode/internal/base/proccluster"
)

const (
	haproxy = "/usr/sbin/haproxy"
	// With this configuration, HAProxy itself responds to /status with the number of healthy replicas, as in "up
	// 3". That is the format of a metric, so [sut.Scrape] can read it.
	haproxyConfig = `global
	maxconn 1000
defaults
	mode http
	timeout connect 5s
	timeout client 60s
	timeout server 60s
	log stderr format iso local0
	option httplog
	option dontlog-normal
listen replicas
	bind %s
	balance roundrobin
	option httpchk GET /readyz
	http-request return content-type text/plain lf-string "up %%[nbsrv]" if { path /status }
`
)

// startBalancer starts HAProxy, and waits until its checks have found which replicas run.
func (s *service) startBalancer(ctx context.Context) error {
	config := fmt.Appendf(nil, haproxyConfig, s.balancerAddr)
	for i, addr := range s.addrs {
		_, port, err := net.SplitHostPort(s.metricsAddrs[i])
		if err != nil {
			return err
		}
		config = fmt.Appendf(config, "\tserver proxy%d %s check port %s\n", i, addr, port)
	}

	file := filepath.Join(s.trial.dir, string(s.mode)+"-haproxy.cfg")
	if err := os.WriteFile(file, config, 0o644); err != nil {
		return err
	}
	balancer, err := s.startProcess("haproxy", []string{haproxy, "-db", "-f", file})
	if err != nil {
		return err
	}

	s.balancer = balancer
	return proccluster.Cluster{balancer}.Await(ctx, func(ctx context.Context) error {
		status, err := sut.Scrape(ctx, "http://"+s.balancerAddr+"/status")
		if err == nil && status["up"] != replicas {
			return fmt.Errorf("%v replicas are in rotation, want %d", status["up"], replicas)
		}
		return err
	})
}
