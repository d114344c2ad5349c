// Package tenants measures "leasenode proxy": what tenants notice when a replica fails, during a
// deployment and when the cluster's leader fails, and what the proxy adds to a request. It does
// not check that a key has only one owner.
//
// It needs node, Debian's haproxy and nginx, and the kernel features of package slow.
//
// Start reading at [Suite.Run]. Each phase has a file of its name.
//
// [SQLiteSuite] measures --sqlite, in the files that begin with "sqlite". It needs only weed
// (SeaweedFS) and litestream.
package tenants

import (
	"context"
	"flag"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/suite"
)

const intro = `# Tenants behind leasenode proxy

This benchmark measures how fast the proxy is, and what clients see during a deployment or a failure.

Three proxies with default flags each run a Node.js application. If a measurement was repeated, the tables show
its median and its range. There are four experiments.

**Takeover.** One replica fails. Then 32 callers request its tenants through the other replicas, and retry until
each tenant has a new owner. To imitate a lost host, all processes of the replica are suspended, so its leases must
expire. In that case, the callers time out and retry every 250 ms. The application has no start or stop callbacks.

**Mixed load.** Tenants with different kinds of traffic, 15 of each kind, are served while the replicas change.
Every tenant also gets four short requests a second. A rolling restart stops each replica with SIGTERM, and a
scale-out adds a fourth replica. The load balancer, HAProxy, checks /readyz with its default timing, and does not
retry on another replica.

A long request or a WebSocket that fails counts as "cut". A short request is "at a cut" if a connection of its
tenant was cut during the request, or in the 3 s before it.

**Leader faults.** The cluster's leader is killed, is frozen, or has its disk hung, three times each for 8 s. The load
is short requests, 10 s requests, WebSockets and one new tenant a second, through HAProxy.

**Throughput.** Each kind of proxy in turn forwards 32 connections to an nginx that has a fixed response.
The "bare proxy" is the baseline: Go's httputil.ReverseProxy with connection and buffer pools, and default garbage
collection. nginx has one worker. A figure "relative to the bare proxy" is a ratio: 0.9 means 90% of the bare proxy's
requests per second.`

// Suite is "bench tenants".
type Suite struct {
	suite.Options
	only    []string
	results results
}

// Flags implements [suite.Suite].
func (s *Suite) Flags(flags *flag.FlagSet) {
	s.only = []string{"takeover", "mixed", "leader", "throughput"}
	suite.SubsetFlag(flags, "only", &s.only)
}

// Validate implements [suite.Suite].
func (s *Suite) Validate() error { return nil }

// Run implements [suite.Suite].
func (s *Suite) Run(ctx context.Context, o suite.Options) (*report.Report, error) {
	s.Options = o
	s.results = results{figures: map[string][]float64{}}
	phases := map[string]func(context.Context) error{
		"takeover":   s.takeoverPhase,
		"mixed":      s.mixedPhase,
		"leader":     s.leaderPhase,
		"throughput": s.throughputPhase,
	}
	for _, name := range s.only {
		s.logf("phase %s", name)
		if err := phases[name](ctx); err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
	}
	return s.results.report(intro), nil
}

// logf writes a status line, with a time to look up in the proxies' logs.
func (s *Suite) logf(format string, args ...any) {
	fmt.Fprintln(s.Progress, time.Now().Format("15:04:05.000"), fmt.Sprintf(format, args...))
}
