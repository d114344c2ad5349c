package tenants

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/suite"
	"github.com/leasenode/leasenode/internal/test/seaweed"
)

const sqliteIntro = `# A SQLite database per tenant

With --sqlite, leasenode proxy gives each tenant a database, and copies its changes to a store, from which the tenant's
next owner restores it. This benchmark measures what that costs in time, memory and requests to the store.

The databases are stored in a directory, or in S3. Here, S3 is a local SeaweedFS server, behind a relay that adds
20 ms to each request. The relay also counts the requests, so there are no such counts for the directory.

The application is written in Go, and has one connection per tenant with synchronous=NORMAL. A row is 1,000 random
bytes. All processes share one machine.

If a measurement was repeated, the tables show its median and its range.

A figure with "relative to" in its name is a ratio. For example, if the "time of a write at 100 MB relative to 1 MB" is
1.5, a write takes 50% longer in a 100 MB database than in a 1 MB one. The two cases are measured alternately, and each
pair gives one ratio.

**Writes.** One caller inserts a row into a small and a large database in turn. The mean number of requests to the
store includes those that merge earlier uploads in the background (compaction).

**Writers.** One caller, and then 32, insert rows for one tenant. The target applies only at the latency of S3.

**Reads.** 32 callers read one tenant each. Without --sqlite, the application runs the same query on its own files.

**Move.** A proxy shuts down and another replaces it. The first read includes acquiring the lease, and the first write
uploads the whole database. For comparison, the litestream command restores the same database from the store. Its
time includes starting the process. Both restored copies must have all rows.

**Idle.** Each tenant writes a row and stays open. Memory is the growth of the proxies' resident set. All proxies then
get SIGTERM together, with --shutdown-delay 0. The shutdown time includes a fixed wait of 2 s: a proxy that has given up
its tenants keeps listening for that long, because other proxies may still forward requests to its cached address.

**Crash.** One of three replicas has all tenants, with one row each, when its application is killed. 32 callers read
them through the survivors, until each is served with its row. The case "without state" is the baseline, in which
the application opens no database.`

// sqliteScale is the size of a run.
type sqliteScale struct {
	rounds, readRounds        int           // repetitions in most phases, and in the reads phase
	openTenants, crashTenants int           // tenants in the idle phase, and in the crash phase
	idle                      time.Duration // how long the idle phase watches the store
}

// SQLiteSuite is "bench sqlite".
type SQLiteSuite struct {
	Suite
	quick      bool
	litestream string
	scale      sqliteScale
}

// Flags implements [suite.Suite].
func (s *SQLiteSuite) Flags(flags *flag.FlagSet) {
	s.only = []string{"writes", "writers", "reads", "move", "crash", "idle"}
	suite.SubsetFlag(flags, "only", &s.only)
	flags.BoolVar(&s.quick, "quick", false, "use fewer rounds and tenants")
	flags.StringVar(&s.litestream, "litestream", "litestream", "path of the litestream binary")
}

// Validate implements [suite.Suite].
func (s *SQLiteSuite) Validate() error {
	s.scale = sqliteScale{rounds: 3, readRounds: 9, openTenants: 5000, crashTenants: perReplica, idle: 10 * time.Second}
	if s.quick {
		s.scale = sqliteScale{rounds: 1, readRounds: 3, openTenants: 500, crashTenants: 100, idle: 2 * time.Second}
	}
	return nil
}

// Run implements [suite.Suite].
func (s *SQLiteSuite) Run(ctx context.Context, o suite.Options) (_ *report.Report, err error) {
	s.Options = o
	s.results = results{figures: map[string][]float64{}}
	s.Dir, err = filepath.Abs(o.Dir) // for file URLs
	if err != nil {
		return nil, err
	}

	version, err := exec.CommandContext(ctx, s.litestream, "version").Output()
	if err != nil {
		return nil, fmt.Errorf("run litestream: %w", err)
	}
	server, err := seaweed.Start(ctx, filepath.Join(s.Dir, "seaweed"))
	if err != nil {
		return nil, err
	}
	defer server.Stop()

	// link is the proxy that delays and counts the requests to S3.
	link, err := startS3Link(server.URL)
	if err != nil {
		return nil, err
	}
	defer link.Close()

	err = s.runPhases(ctx, []store{
		{name: "directory", url: "file://" + filepath.Join(s.Dir, "store")},
		{name: "S3", url: "s3://" + server.Bucket, env: server.Env(link.URL), link: link},
	})
	out := s.results.report(sqliteIntro)
	out.AddVersion("litestream " + strings.TrimSpace(string(version)))
	return out, err
}

// runPhases runs each phase on each store. A trial that fails is reported as a missed target.
func (s *SQLiteSuite) runPhases(ctx context.Context, stores []store) (failures error) {
	phases := map[string]func(*sqliteTrial, context.Context) error{
		"writes":  (*sqliteTrial).writesPhase,
		"writers": (*sqliteTrial).writersPhase,
		"reads":   (*sqliteTrial).readsPhase,
		"move":    (*sqliteTrial).movePhase,
		"crash":   (*sqliteTrial).crashPhase,
		"idle":    (*sqliteTrial).idlePhase,
	}
	for _, phase := range s.only {
		for _, store := range stores {
			name := store.name + ", phase " + phase
			s.logf("%s", name)
			store.url += "/" + phase // each trial has a new cluster, and clusters cannot share a store
			err := s.runTrial(ctx, nil, func(t *trial, ctx context.Context) error {
				return phases[phase](&sqliteTrial{trial: t, store: store, scale: s.scale, litestream: s.litestream}, ctx)
			})
			if ctx.Err() != nil {
				return err
			}
			if err != nil {
				s.results.check(name+", failures", 1, atMost(0))
				failures = errors.Join(failures, fmt.Errorf("%s: %w", name, err))
			}
		}
	}
	return failures
}
