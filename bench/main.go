// Bench compares leasenode with etcd and ZooKeeper, and prints a Markdown report. Each subcommand
// is a package in internal. It needs Linux.
//
// It is a separate module so that only benchmarks depend on etcd.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/bench/internal/etcdmember"
	"github.com/leasenode/leasenode/bench/internal/fleet"
	"github.com/leasenode/leasenode/bench/internal/gray"
	"github.com/leasenode/leasenode/bench/internal/interfaces"
	"github.com/leasenode/leasenode/bench/internal/peers"
	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/sqliteapp"
	"github.com/leasenode/leasenode/bench/internal/suite"
	"github.com/leasenode/leasenode/bench/internal/tenants"
	"github.com/leasenode/leasenode/bench/internal/workloads"
)

const usage = `usage: bench SUITE [flags]

  peers      throughput, latency, failover and the cost at rest
  fleet      the largest fleet that survives a failure, many leases, overload and outages
  gray       slow disks, slow links and silent leaders
  tenants    takeover, deployments, leader faults and throughput of leasenode proxy
  sqlite     writes, reads, wakes, moves, standbys and idle tenants with leasenode proxy --sqlite
  overload   floods of a leasenode proxy that has a quarter of a core
  interfaces acquire, renew, list, history and watch through the CLI, HTTP and the clients

"bench SUITE --help" lists the flags.
`

func main() { os.Exit(start(os.Args[1:], os.Stdout, os.Stderr)) }

// start returns the exit code: 1 for a failure, and 2 for invalid arguments.
func start(args []string, stdout, stderr io.Writer) int {
	exit := func(code int, err error) int {
		if err == nil || errors.Is(err, flag.ErrHelp) {
			return 0
		}
		fmt.Fprintln(stderr, "bench:", err)
		return code
	}
	// The suites start this binary again for their helper processes: an etcd member, a plain reverse proxy, a test
	// application, a flooder, a fleet and a gray trial. Each has a first argument that usage does not list.
	if etcdmember.IsMember(args) {
		return exit(1, etcdmember.Run(args))
	}
	if len(args) == 3 && args[0] == tenants.BareCommand {
		return exit(1, tenants.ServeBare(args[1], args[2]))
	}
	if len(args) == 3 && args[0] == tenants.FloodCommand {
		return exit(1, tenants.Flood(args[1], args[2]))
	}
	if len(args) == 2 && args[0] == sqliteapp.Command {
		return exit(1, sqliteapp.Serve(args[1]))
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if len(args) == 2 && args[0] == workloads.HoldersCommand {
		return exit(1, workloads.ServeHolders(ctx, args[1], os.Stdin, stdout))
	}
	if len(args) == 2 && args[0] == gray.TrialCommand {
		return exit(1, gray.ServeTrial(ctx, args[1]))
	}
	suites := map[string]suite.Suite{
		"peers":      &peers.Suite{},
		"fleet":      &fleet.Suite{},
		"gray":       &gray.Suite{},
		"tenants":    &tenants.Suite{},
		"sqlite":     &tenants.SQLiteSuite{},
		"overload":   &tenants.OverloadSuite{},
		"interfaces": &interfaces.Suite{},
	}
	if len(args) == 0 || suites[args[0]] == nil {
		fmt.Fprint(stderr, usage)
		return 2
	}

	c, err := parse(suites[args[0]], args, stderr)
	if err != nil {
		return exit(2, err)
	}
	return exit(1, c.run(ctx, stdout))
}

// command is a parsed command line.
type command struct {
	suite.Options
	suite  suite.Suite
	line   string // the whole command line, for the report
	parent string // --dir
	out    string // --out
	check  bool   // --check
}

// parse parses args, which start with the name of s.
func parse(s suite.Suite, args []string, stderr io.Writer) (*command, error) {
	c := &command{Progress: stderr, suite: s, line: "bench " + strings.Join(args, " ")}
	flags := flag.NewFlagSet("bench "+args[0], flag.ContinueOnError)
	flags.SetOutput(stderr)
	flags.StringVar(&c.Leasenode, "leasenode", "leasenode", "path of the leasenode binary")
	flags.StringVar(&c.parent, "dir", ".", "parent of the data directories, on the storage to measure")
	flags.BoolVar(&c.Keep, "keep", false, "keep the logs and data directories")
	flags.StringVar(&c.out, "out", "", "also write the report to this file")
	flags.BoolVar(&c.check, "check", false, "exit with 1 if leasenode misses a performance target")
	return c, suite.Parse(s, flags, args[1:])
}

// run runs the suite in a new directory, and prints its report. A suite can return a partial report together with
// an error. An interrupted run does not overwrite --out.
func (c *command) run(ctx context.Context, stdout io.Writer) (err error) {
	c.Dir, err = os.MkdirTemp(c.parent, "run-")
	if err != nil {
		return fmt.Errorf("create run directory: %w", err)
	}
	if c.Keep {
		fmt.Fprintln(c.Progress, "logs are in", c.Dir)
	} else {
		defer func() { err = errors.Join(err, os.RemoveAll(c.Dir)) }()
	}

	began := time.Now()
	r, err := c.suite.Run(ctx, c.Options)
	if r != nil {
		r.Facts = append([]report.Fact{
			{
				Name: "when",
				Text: fmt.Sprintf("%s, %v long",
					began.UTC().Format("2006-01-02 15:04 UTC"), time.Since(began).Round(time.Second)),
			},
			{Name: "command", Text: "`" + c.line + "`"},
			{Name: "machine", Text: proc.ThisMachine().String()},
		}, r.Facts...)
		fmt.Fprint(stdout, r.Markdown())
	}
	if ctx.Err() != nil {
		return fmt.Errorf("interrupted, nothing written: %w", context.Cause(ctx))
	}
	if r == nil {
		return err
	}
	if c.out != "" {
		err = errors.Join(err, os.WriteFile(c.out, []byte(r.Markdown()), 0o644))
	}
	if c.check {
		err = errors.Join(err, r.Targets.Check())
	}
	return err
}
