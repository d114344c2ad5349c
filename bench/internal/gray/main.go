// Bench-gray compares leasenode with etcd under gray failures: slow disks, slow links, a busy
// machine and leaders that go silent. It prints a Markdown table, and exits with 1 if leasenode
// misses a target.
//
// A trial applies one fault to a new cluster of three processes with default settings, while
// twenty owners hold one lease each and a client writes at a fixed rate. Each trial is a child
// process in its own network namespace, and so is each node. It needs Linux 5.19, iproute2, and
// either root or unprivileged user namespaces.
//
// Start reading at fault.go, which lists the faults and their targets.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/bench/internal/etcdmember"
)

const etcd = "etcd"

type config struct {
	faults                  []fault
	systems                 []string
	ttl, duration, interval time.Duration
	repeat, parallel        int
	keep                    bool
	leasenode, dir, out     string
	command                 string
}

func main() {
	if err := run(os.Args[1:]); err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "bench-gray:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if etcdmember.IsMember(args) {
		return etcdmember.Run(args)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if len(args) == 2 && args[0] == trialCommand {
		return serveTrial(ctx, args[1])
	}
	c, err := parse(args, os.Stderr)
	if err != nil {
		return err
	}
	if c.dir, err = os.MkdirTemp(c.dir, "run-"); err != nil {
		return err
	}
	if c.keep {
		fmt.Fprintln(os.Stderr, "logs are in", c.dir)
	} else {
		defer func() { _ = os.RemoveAll(c.dir) }()
	}
	rows := measureAll(ctx, c)
	text, err := table(rows)
	text = heading(c, rows) + text
	fmt.Print(text)
	if c.out != "" && ctx.Err() == nil {
		err = errors.Join(err, os.WriteFile(c.out, []byte(text), 0o644))
	}
	return err
}

func parse(args []string, stderr io.Writer) (config, error) {
	c := config{command: strings.Join(append([]string{"bench-gray"}, args...), " ")}
	flags := flag.NewFlagSet("bench-gray", flag.ContinueOnError)
	flags.SetOutput(stderr)
	faults := flags.String("faults", defaultFaults, "comma-separated faults; any delay can be given")
	systems := flags.String("systems", "bolt,wal,etcd", "comma-separated systems")
	flags.DurationVar(&c.ttl, "ttl", 10*time.Second, "the owners' TTL, in whole seconds")
	flags.DurationVar(&c.duration, "time", 0, "how long to observe each fault (default 25s or 2.5 TTLs if longer; one TTL for a failed leader and after a stall; 5m for busy)")
	flags.DurationVar(&c.interval, "interval", 0, "the time between writes (default 20ms; 2ms for leader-killed)")
	flags.IntVar(&c.repeat, "repeat", 0, "trials per fault and system (default 1; 5 for a failed leader)")
	flags.IntVar(&c.parallel, "parallel", 1, "concurrent trials; busy always runs last, with all systems at once")
	flags.BoolVar(&c.keep, "keep", false, "keep the logs and data directories")
	flags.StringVar(&c.leasenode, "leasenode", "leasenode", "the path of the leasenode binary")
	flags.StringVar(&c.dir, "dir", ".", "the parent of the data directories")
	flags.StringVar(&c.out, "out", "", "also write the report to this file")
	if err := flags.Parse(args); err != nil {
		return c, err
	}
	switch {
	case flags.NArg() > 0:
		return c, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	case c.ttl <= 0 || c.ttl%time.Second != 0:
		return c, fmt.Errorf("--ttl is %v: etcd needs a positive number of whole seconds", c.ttl)
	case c.parallel < 1:
		return c, errors.New("--parallel must be at least 1")
	case c.repeat < 0 || c.duration < 0 || c.interval < 0:
		return c, errors.New("--repeat, --time and --interval must not be negative")
	}
	c.systems = strings.Split(*systems, ",")
	for _, name := range c.systems {
		if !slices.Contains([]string{"bolt", "wal", etcd}, name) {
			return c, fmt.Errorf("--systems has %q: use bolt, wal or etcd", name)
		}
	}
	for text := range strings.SplitSeq(*faults, ",") {
		f, err := parseFault(text)
		if err != nil {
			return c, fmt.Errorf("--faults: %w", err)
		}
		c.faults = append(c.faults, f)
	}
	return c, nil
}
