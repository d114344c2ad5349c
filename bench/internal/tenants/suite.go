// Package tenants measures "leasenode proxy": what tenants notice when a replica fails, during a
// deployment and when the cluster's leader fails, and what the proxy adds to a request. It does
// not check that a key has only one owner.
//
// It needs node, Debian's haproxy and nginx, and the kernel features of package slow.
//
// Start reading at [Suite.Run]. Each phase has a file of its name.
//
// [SQLiteSuite] measures --sqlite, in the files that begin with "sqlite". It needs only weed
// (SeaweedFS).
//
// [OverloadSuite] floods a proxy, in the files that begin with "overload". It needs only node, and root.
package tenants

import (
	"context"
	"flag"
	"fmt"
	"os/exec"
	"time"

	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/suite"
)

const intro = `# Tenants behind leasenode proxy

This benchmark measures how fast the proxy is, and what clients see during a deployment or a failure.

A replica is a proxy with default flags and its Node.js application, and a service has three replicas. If a
measurement was repeated, the tables show its median and its range. A target applies to the figure on its left.`

// sections describes each phase in the report.
var sections = map[string]report.Section{
	"takeover": {Title: "Takeover", Text: `
One replica fails. Then 32 callers request its tenants through the other replicas, and retry until each tenant has a
new owner. The replica fails in one of two ways:

- **Application killed:** its proxy survives, and releases the leases.
- **Host lost:** all its processes are suspended, so its leases must expire. The callers time out and retry
  every 250 ms.

The application has no start or stop callbacks.`},

	"mixed": {Title: "Deployment under mixed load", Text: `
A rolling restart stops each replica with SIGTERM, and then a scale-out adds a fourth. Both make tenants move. The
load balancer, HAProxy, checks /readyz with its default timing, and does not retry on another replica.

Each of these kinds of traffic has 15 tenants:

- **Short requests** are answered at once. The tenants of the other kinds get them too, four a second.
- **10 s requests** are answered after 10 s, and sent one after another.
- **Long polls** are answered after 25 s.
- **Streamed answers** are server-sent events that last 6 s.
- **WebSockets** echo messages, and complete if they are still open when the experiment ends.
- **Overlapping 10 s requests** come from two clients, 5 s apart, so the tenant is never idle.

Before a tenant moves, its proxy waits a limited time for the requests in progress. The rest are **cut**: they fail.
Long polls, WebSockets and overlapping requests can outlast that wait, so their cuts have no target. But a client
must be able to tell: an incomplete response must never look like a success.

Two services run side by side. **With callbacks**, the proxy tells the application when a tenant starts and stops.
**Without callbacks**, it waits for a grace period after a cut, which delays the tenant's short requests. So those
**near a cut**, which overlap it or begin up to 3 s after it, have a row of their own.

**Imbalance** is the largest difference between a replica's number of tenants and the mean of all replicas, as a
percentage of that mean.`},

	"leader": {Title: "Leader faults", Text: `
The cluster's leader is killed, is frozen, or has its disk hung, three times each for 8 s. Every fault must lead
to a new leader. Meanwhile, clients send short requests, 10 s requests and WebSocket messages through HAProxy, and
add one new tenant a second. One service has start and stop callbacks, and the other has none.`},

	"throughput": {Title: "Throughput", Text: `
Three kinds of proxy take turns to forward 32 connections to a server with a fixed response. The **bare proxy** is
the baseline: Go's httputil.ReverseProxy with connection and buffer pools, and default garbage collection. **nginx**
has one worker. A relative rate of 0.9 means 90% of the bare proxy's requests per second.`},
}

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

// Validate implements [suite.Suite]. It looks for the programs, because a phase that fails discards the earlier ones.
func (s *Suite) Validate() error {
	programs := map[string][]string{
		"takeover":   {"node"},
		"mixed":      {"node", haproxy},
		"leader":     {"node", haproxy},
		"throughput": {nginx},
	}
	for _, phase := range s.only {
		for _, program := range programs[phase] {
			if _, err := exec.LookPath(program); err != nil {
				return fmt.Errorf("phase %s needs %s: %w", phase, program, err)
			}
		}
	}
	return nil
}

// Run implements [suite.Suite].
func (s *Suite) Run(ctx context.Context, o suite.Options) (*report.Report, error) {
	s.Options = o
	phases := map[string]func(context.Context) error{
		"takeover":   s.takeoverPhase,
		"mixed":      s.mixedPhase,
		"leader":     s.leaderPhase,
		"throughput": s.throughputPhase,
	}
	for _, name := range s.only {
		s.logf("phase %s", name)
		s.results.begin(sections[name])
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
