// Bench-fleet measures what it costs to keep many leases alive, next to etcd, and how leasenode
// behaves beyond its capacity and after an outage. It prints a Markdown report, and exits with 1 if
// leasenode misses a target.
//
// A trial runs one scenario on a new cluster of three processes with default settings. The holders
// run in this process. etcd is linked in. It needs Linux.
//
// Start reading at scenario.go, which lists the scenarios, and target.go.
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

	"golang.org/x/sys/unix"

	"github.com/leasenode/leasenode/bench/internal/etcdmember"
)

// The systems.
const (
	leasenode     = "leasenode"
	etcdPerKey    = "etcd-per-key"
	etcdPerHolder = "etcd-per-holder"
)

type config struct {
	scenarios, systems            []string
	holders, callers, etcdWriters int
	ttl, fillTimeout              time.Duration
	leaseScale, timeScale         float64
	keep                          bool
	leasenode, dir, out, profiles string
	command                       string
	progress                      io.Writer
}

func (c config) scaled(d time.Duration) time.Duration { return time.Duration(float64(d) * c.timeScale) }

func main() {
	if err := run(os.Args[1:]); err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "bench-fleet:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if etcdmember.IsMember(args) {
		return etcdmember.Run(args)
	}
	c, err := parse(args, os.Stderr)
	if err != nil {
		return err
	}
	var fs unix.Statfs_t
	if unix.Statfs(c.dir, &fs) == nil && fs.Type == unix.TMPFS_MAGIC {
		return fmt.Errorf("--dir %s is on tmpfs, where writes are not counted: use a disk", c.dir)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	began := time.Now()
	all := measureAll(ctx, c)
	verdicts, err := targetTable(all)
	text := heading(c, began, all) + verdicts + measurements(all)
	fmt.Print(text)
	if c.out != "" && ctx.Err() == nil {
		err = errors.Join(err, os.WriteFile(c.out, []byte(text), 0o644))
	}
	return errors.Join(err, ctx.Err())
}

func measureAll(ctx context.Context, c config) results {
	var all results
	for _, s := range scenarios() {
		for _, system := range s.systems {
			if ctx.Err() != nil || !slices.Contains(c.scenarios, s.name) || !slices.Contains(c.systems, system) {
				continue
			}
			t := trial{config: c, result: result{scenario: s, system: system}}
			t.err = t.run(ctx)
			fmt.Fprint(c.progress, columns, t.row())
			all = append(all, t.result)
		}
	}
	return all
}

func parse(args []string, stderr io.Writer) (config, error) {
	c := config{
		command: strings.Join(append([]string{"bench-fleet"}, args...), " "),
		systems: []string{leasenode, etcdPerKey, etcdPerHolder}, progress: stderr,
	}
	for _, s := range scenarios() {
		c.scenarios = append(c.scenarios, s.name)
	}
	flags := flag.NewFlagSet("bench-fleet", flag.ContinueOnError)
	flags.SetOutput(stderr)
	subsetFlag(flags, "scenarios", &c.scenarios)
	subsetFlag(flags, "systems", &c.systems)
	flags.IntVar(&c.holders, "holders", 100, "the number of holders, each with its own client")
	flags.IntVar(&c.callers, "callers", 1000, "the limit on concurrent acquires, including those that wait to retry")
	flags.IntVar(&c.etcdWriters, "etcd-writers", 32, "the limit on concurrent writes to etcd, whose keepalives wait for them")
	flags.DurationVar(&c.ttl, "ttl", 10*time.Second, "the TTL, in whole seconds")
	flags.DurationVar(&c.fillTimeout, "fill-timeout", 5*time.Minute, "the time limit for acquiring the leases or finding the capacity; a quarter of it for etcd")
	flags.Float64Var(&c.leaseScale, "lease-scale", 1, "multiply the numbers of leases by this")
	flags.Float64Var(&c.timeScale, "time-scale", 1, "multiply the warm-up and the measured windows by this; the outage always lasts 1.5 TTLs")
	flags.StringVar(&c.profiles, "profiles", "", "save CPU and heap profiles of leasenode and the load in this directory")
	flags.BoolVar(&c.keep, "keep", false, "keep the logs and data directories")
	flags.StringVar(&c.leasenode, "leasenode", "leasenode", "the path of the leasenode binary")
	flags.StringVar(&c.dir, "dir", ".", "the parent of the data directories, on a disk")
	flags.StringVar(&c.out, "out", "", "also write the report to this file")
	switch err := flags.Parse(args); {
	case err != nil:
		return c, err
	case flags.NArg() > 0:
		return c, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	case c.ttl <= 0 || c.ttl%time.Second != 0:
		return c, fmt.Errorf("--ttl is %v: etcd needs a positive number of whole seconds", c.ttl)
	case c.holders <= 0 || c.callers <= 0 || c.etcdWriters <= 0 || c.fillTimeout <= 0 || c.leaseScale <= 0 || c.timeScale <= 0:
		return c, errors.New("--holders, --callers, --etcd-writers, --fill-timeout, --lease-scale and --time-scale must be positive")
	}
	return c, nil
}

// subsetFlag defines a flag that selects some of the initial values.
func subsetFlag(flags *flag.FlagSet, name string, values *[]string) {
	all := *values
	flags.Func(name, "a comma-separated `list` (default "+strings.Join(all, ",")+")", func(text string) error {
		*values = strings.Split(text, ",")
		for _, v := range *values {
			if !slices.Contains(all, v) {
				return fmt.Errorf("%q is not one of %v", v, all)
			}
		}
		return nil
	})
}
