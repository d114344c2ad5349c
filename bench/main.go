// Bench-peers compares leasenode with etcd, and with ZooKeeper if it is installed, and writes a
// Markdown report of the ratios and goals.
//
// Each system runs as three processes on loopback with default settings and fsync enabled. This
// process generates the load. Measurements are interleaved, so that other load on the machine
// affects all systems alike. Goals apply only to ratios, because absolute figures depend on the
// machine.
//
// It is a separate module so that only benchmarks depend on etcd. It needs Linux. Start reading at
// package workloads.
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
	"github.com/leasenode/leasenode/bench/internal/plan"
)

// config holds the command-line options.
type config struct {
	total time.Duration
	// leases is the number of leases in the memory phase; 0 uses the plan's.
	leases int
	// kills limits the leader kills per system; 0 uses the plan's limit.
	kills int
	// only lists the phases to run.
	only []string
	// cells selects workloads by a substring of their name.
	cells     string
	out       string
	dir       string
	leasenode string
	// command is the command line itself.
	command string
}

// The phases of a run.
const (
	phaseLoad     = "load"
	phaseFailover = "failover"
	phaseMemory   = "memory"
	// phaseTLS uses the time budget of phaseLoad, so it runs alone.
	phaseTLS = "tls"
)

func main() { os.Exit(start(os.Args[1:], os.Stderr)) }

func start(args []string, stderr io.Writer) int {
	if etcdmember.IsMember(args) {
		fmt.Fprintln(stderr, etcdmember.Run(args))
		return 1
	}
	c, err := parse(args, stderr)
	if errors.Is(err, flag.ErrHelp) {
		return 0
	}
	if err != nil {
		fmt.Fprintln(stderr, "bench-peers:", err)
		return 2
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, c, stderr); err != nil {
		fmt.Fprintln(stderr, "bench-peers:", err)
		return 1
	}
	return 0
}

func parse(args []string, stderr io.Writer) (config, error) {
	c := config{command: strings.Join(append([]string{"bench-peers"}, args...), " ")}
	flags := flag.NewFlagSet("bench-peers", flag.ContinueOnError)
	flags.SetOutput(stderr)
	quick := flags.Bool("quick", false, fmt.Sprintf("run for %v instead of %v, with less precision and fewer leases", plan.Quick, plan.Full))
	flags.DurationVar(&c.total, "time", 0, "time limit for the run")
	flags.IntVar(&c.leases, "leases", 0, "number of leases in the memory phase (default depends on --time)")
	flags.IntVar(&c.kills, "kills", 0, "maximum leader kills per system (default depends on --time)")
	only := flags.String("only", "", "phases to run: a comma-separated list of load, failover and memory, or tls alone")
	flags.StringVar(&c.cells, "cells", "", "run only workloads whose name contains this text, such as 'acquire, 128'")
	flags.StringVar(&c.out, "out", "RESULTS.md", "path of the report")
	flags.StringVar(&c.dir, "dir", ".", "parent of the data directories, on the storage to measure")
	flags.StringVar(&c.leasenode, "leasenode", "leasenode", "path of the leasenode binary")
	if err := flags.Parse(args); err != nil {
		return config{}, err
	}
	if flags.NArg() > 0 {
		return config{}, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	if *quick && c.total != 0 {
		return config{}, errors.New("--quick and --time are mutually exclusive")
	}
	if c.total == 0 {
		c.total = plan.Full
		if *quick {
			c.total = plan.Quick
		}
	}
	return c, c.choose(*only)
}

// choose selects the phases to run.
func (c *config) choose(only string) error {
	c.only = []string{phaseLoad, phaseFailover, phaseMemory}
	if only != "" {
		c.only = strings.Split(only, ",")
	}
	for _, phase := range c.only {
		if phase != phaseLoad && phase != phaseFailover && phase != phaseMemory && only != phaseTLS {
			return fmt.Errorf("--only: invalid phase %q: use a list of %s, %s and %s, or %s alone", phase, phaseLoad, phaseFailover, phaseMemory, phaseTLS)
		}
	}
	if c.leases < 0 || c.kills < 0 {
		return fmt.Errorf("--leases (%d) and --kills (%d) must not be negative", c.leases, c.kills)
	}
	return nil
}
