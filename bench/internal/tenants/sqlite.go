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

If a measurement was repeated, the tables show its median and its range. A target applies to the figure on its left.

A figure with "relative to" in its name is a ratio: a relative time of 1.5 means 50% longer. The two cases are
measured alternately, and each pair gives one ratio.`

// sqliteSections describes each phase in the report.
var sqliteSections = map[string]report.Section{
	"writes": {Title: "Writes", Text: `
Does a write cost more in a large database? One caller inserts a row into a small and a large database in turn.
The mean number of requests to the store includes those that merge earlier uploads in the background (compaction).`},

	"writers": {Title: "Concurrent writers", Text: `
One caller, and then 32, insert rows for one tenant. Concurrent writers share an upload. That matters only if uploads
are slow, so only S3 has a target.`},

	"reads": {Title: "Reads", Text: `
32 callers read one tenant each. In each store's **baseline**, the proxy runs without --sqlite, and the application
runs the same query on its own files.`},

	"move": {Title: "Moving a tenant", Text: `
A proxy shuts down and another replaces it. The first read then acquires the lease and restores the database, and the
first write uploads the whole database.

For comparison, the litestream command restores the same database from the store. Its time includes starting the
process. Both restored copies must have all rows.`},

	"crash": {Title: "Crash", Text: `
One of three replicas has all tenants, with one row each, when its application is killed. 32 callers read them
through the survivors, until each is served with its row. In each store's **baseline**, the application opens no
database, so there is nothing to restore.`},

	"idle": {Title: "Idle tenants", Text: `
Each tenant writes a row and stays open. Memory is the growth of the proxies' resident set.

All proxies then get SIGTERM together, with --shutdown-delay 0. The shutdown time includes a fixed wait of 2 s: a proxy
that has given up its tenants keeps listening, because other proxies may still forward requests to it.`},
}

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
		s.results.begin(sqliteSections[phase])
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
				s.results.check(store.name+", failed trials", 1, atMost(0))
				failures = errors.Join(failures, fmt.Errorf("%s: %w", name, err))
			}
		}
	}
	return failures
}
