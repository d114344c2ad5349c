// Package interfaces times acquire, renew, list, history and watch through the CLI, the HTTP API and the three
// client libraries, at a usual size and at ten times that. It shows an interface that is much slower than the
// others, and an operation whose time grows faster than its size.
//
// It needs Python with aiohttp, Node.js, and a built TypeScript client.
//
// Start reading at [Suite.Run]. A driver runs the operations through one interface.
package interfaces

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"time"

	"github.com/leasenode/leasenode/bench/internal/client"
	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/suite"
	"github.com/leasenode/leasenode/bench/internal/sut"
)

// The interfaces, as --only names them.
const (
	viaGo         = "go"
	viaHTTP       = "http"
	viaCLI        = "cli"
	viaPython     = "python"
	viaTypeScript = "typescript"
)

const (
	// scale is the large size divided by the usual one.
	scale = 10
	// timeLimit ends a run in which an interface hangs.
	timeLimit = 15 * time.Minute
)

// plan sets the length of a run.
type plan struct {
	// writes and reads are the usual number of keys for those operations.
	writes, reads int
	rounds        int
}

// Suite is "bench interfaces".
type Suite struct {
	only    []string
	clients string // the directory of the client libraries
	plan    plan
}

// Flags implements [suite.Suite].
func (s *Suite) Flags(flags *flag.FlagSet) {
	flags.StringVar(&s.clients, "clients", "../clients", "directory of the Python and TypeScript clients")
	s.only = []string{viaGo, viaHTTP, viaCLI, viaPython, viaTypeScript}
	suite.SubsetFlag(flags, "only", &s.only)
}

// Validate implements [suite.Suite]. It rejects nothing, and only chooses the length of the run.
func (s *Suite) Validate() error {
	s.plan = plan{writes: 50, reads: 10_000, rounds: 3}
	return nil
}

// Run implements [suite.Suite].
func (s *Suite) Run(ctx context.Context, o suite.Options) (_ *report.Report, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeLimit)
	defer cancel()
	cluster, err := sut.StartLeasenode(ctx, sut.Home{Dir: o.Dir}, sut.Leasenode{Binary: o.Leasenode})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, cluster.Close()) }()
	leader, err := cluster.AwaitLeader(ctx)
	if err != nil {
		return nil, err
	}
	addrs := slices.Concat(cluster.Addrs()[leader:], cluster.Addrs()[:leader])

	b := &benchmark{Options: o, plan: s.plan, samples: map[cell][]sample{}}
	for _, name := range s.only {
		d, openErr := s.open(ctx, name, o.Leasenode, addrs)
		if openErr != nil {
			return nil, fmt.Errorf("start the %s driver: %w", name, openErr)
		}
		defer func() { err = errors.Join(err, d.close()) }()
		b.drivers = append(b.drivers, d)
	}
	b.filler, err = client.DialLeasenode(cluster.Target(), client.Connections)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, b.filler.Close()) }()

	if err := b.run(ctx); err != nil {
		return nil, err
	}
	r := b.report()
	r.AddVersion(cluster.Version())
	return r, nil
}

// open starts a driver. addrs begins with the leader.
func (s *Suite) open(ctx context.Context, name, binary string, addrs []string) (*driver, error) {
	switch name {
	case viaGo:
		return openGo(addrs)
	case viaHTTP:
		return openHTTP(addrs[0]), nil
	case viaCLI:
		return openCLI(binary, addrs)
	case viaPython:
		return openPython(ctx, s.clients, addrs)
	default:
		return openTypeScript(ctx, s.clients, addrs)
	}
}
