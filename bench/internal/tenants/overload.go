package tenants

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/suite"
)

const overloadIntro = `# An overloaded proxy

This benchmark floods one of two replicas, and checks that no tenant is fenced or moves. That replica's proxy and its
Node.js application share a quarter of a core. The proxy has the default TTL and --sqlite, so it fences its tenants
2.8 s after it has sent the last renewal that succeeded. The other replica starts just before the flood.

The floods ignore Retry-After, and reconnect immediately:

- **requests:** 3,000 connections send ordinary requests for one tenant.
- **paths:** 3,000 connections send paths of 7.8 kB without a key.
- **keys:** 3,000 connections invent a key for each request, and the application accepts it.
- **connections:** 500 clients connect, and send a malformed request.
- **websockets:** 1,000 WebSockets of one tenant have empty messages echoed.
- **pings:** 1,000 HTTP/2 connections send PING frames.
- **resets:** 200 HTTP/2 connections send compressed paths of 3 kB, and reset each stream.
- **volleys:** the same, but all connections complete a TLS record of 15 KiB at the same moment.
- **bodies:** 200 HTTP/2 connections open streams that announce a body, and never send it.
- **all** runs those together, each with half of its connections.

A **neighbor** is another tenant on the flooded replica, whose client has the flood's address. One keeps its
connection, and the other **reconnects** for each request. Those requests and /readyz are sent up to four times a
second, and fail after 10 s. The replicas' health is sampled about once a second. The slowest renewal is the upper
bound of a bucket of the proxy's histogram.`

const (
	overloadCores = 0.25
	allFloods     = "all"
)

// OverloadSuite is "bench overload".
type OverloadSuite struct {
	Suite
	schemes  []string
	duration time.Duration
}

// Flags implements [suite.Suite].
func (s *OverloadSuite) Flags(flags *flag.FlagSet) {
	for _, f := range floods() {
		s.only = append(s.only, f.name)
	}
	s.only = append(s.only, allFloods)
	s.schemes = []string{"http", "https"}
	suite.SubsetFlag(flags, "only", &s.only)
	suite.SubsetFlag(flags, "schemes", &s.schemes)
	flags.DurationVar(&s.duration, "duration", time.Minute, "duration of each flood")
}

// Run implements [suite.Suite].
func (s *OverloadSuite) Run(ctx context.Context, o suite.Options) (_ *report.Report, err error) {
	s.Options = o
	limit, err := proc.NewCgroup(overloadCores, 100*time.Millisecond) // the kernel's default period
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, limit.Remove()) }()

	for _, name := range s.only {
		s.results.begin(report.Section{Title: "Flood: " + name, Text: fmt.Sprintf("It lasts %v s.", s.duration.Seconds())})
		for _, scheme := range s.schemes {
			s.logf("flood %s, %s", name, scheme)
			run := &overloadTrial{scheme: scheme, limit: limit, name: name, duration: s.duration}
			if err := s.runTrial(ctx, nil, run.run); err != nil {
				return nil, fmt.Errorf("%s, %s: %w", name, scheme, err)
			}
		}
	}
	return s.report()
}

// lostTenants is the row of a figure that must be 0, or the run fails.
const lostTenants = "tenants fenced or moved"

func (s *OverloadSuite) report() (_ *report.Report, err error) {
	for _, e := range s.results.experiments {
		for _, f := range e.figures {
			if f.row == lostTenants && f.verdict() == report.Missed {
				err = errors.Join(err, fmt.Errorf("%s, %s: %s %s", e.Title, f.column, summary(f.values), lostTenants))
			}
		}
	}
	return s.results.report(overloadIntro), err
}

func selectFloods(name string) []flood {
	all := floods()
	if name != allFloods {
		return slices.DeleteFunc(all, func(f flood) bool { return f.name != name })
	}
	for i := range all {
		all[i].connections /= 2
	}
	return all
}
