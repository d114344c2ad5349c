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

Three proxies with default flags each run a Node.js application. Repeated figures are medians, with the range.

**Takeover.** After a fault, 32 callers request the victim's tenants through the survivors, and retry until each is
served at a new epoch. A lost host has all its processes suspended, so its leases must expire. Its callers time out and
retry every 250 ms. The application has no callbacks.

**Mixed load.** HAProxy checks /readyz with its default timing, and does not redispatch. There are 15 tenants of each
kind, and every tenant also gets four short requests a second. A rolling restart sends only SIGTERM, and a scale-out
adds a fourth replica. Any long request or WebSocket that fails counts as cut. A short request is "at a cut" if its
tenant had one during the request, or in the 3 s before it.

**Leader faults.** The cluster's leader is killed, is frozen, or has its disk hung, three times each for 8 s. The load
is short requests, 10 s requests, WebSockets and one new tenant a second, through HAProxy.

**Throughput.** The proxies take turns in front of one nginx with a fixed response, with 32 connections. The bare proxy
is httputil.ReverseProxy with connection and buffer pools, and default garbage collection. nginx has one worker.`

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
