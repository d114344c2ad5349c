package tenants

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"time"

	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/suite"
	"github.com/leasenode/leasenode/internal/test/seaweed"
)

const sqliteIntro = `# A SQLite database per tenant

With --sqlite, leasenode proxy gives each tenant a database, and copies its changes to a store, from which the tenant's
next owner restores it. This benchmark measures what that costs in time, memory and requests to the store.

The databases are stored in a directory, or in S3. Here, S3 is a local SeaweedFS server, behind a relay that adds
20 ms to each request, and allows 50 MB/s per connection and 200 MB/s in total, in each direction. The relay also counts
requests and bytes, so there are no such counts for the directory.

Each proxy reads the store's leasenode.json every 3 s, however many tenants it has. Counts of requests leave that out,
and it adds no round trip unless a response waits for it. The counts for a response also leave out background requests:
they include only those that begin after the client's request, and end before its response.

The application is written in Go, and has one connection per tenant with synchronous=NORMAL. A row is 1,000 random
bytes, and every response is checked for all acknowledged rows. All processes share one machine.

If a measurement was repeated, the tables show its median and its range. A target applies to the figure on its left.

A figure with "relative to" in its name is a ratio: a relative time of 1.5 means 50% longer. If it compares two
measurements, they alternate, and each pair gives one ratio.`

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

	"trips": {Title: "Round trips", Text: `
How many requests to S3, one after another, does a tenant's first response wait for? A tenant of a few rows is created,
and then wakes twice on the same proxy, after it was stopped for being idle. The relay adds 100 ms here, to tell the
round trips apart.

**With start**, the application has callbacks. Its start callback opens the database, and creates the table in a new
one.`},

	"wakes": {Title: "Waking a tenant", Text: `
An imported tenant gets one row at a time through one proxy, and is stopped for being idle after each. The traffic
includes the first download, listings and background work.`},

	"move": {Title: "Moving a tenant", Text: `
A tenant is imported. Its **cold read** goes to a new proxy, which has nothing cached, and must acquire the lease and
restore the database. Size / bandwidth is the time that the bytes alone need at 200 MB/s.

In the **planned move**, that proxy gets SIGTERM, while a caller writes a row about every 100 ms through another new
proxy. The longest write, including any retries, shows how long the tenant stalled. The proxies have --ttl 10s.`},

	"deploy": {Title: "Deployment", Text: `
Three replicas with S3 are replaced in turn. A new one starts, and an old one gets SIGTERM a second later. Each tenant
writes a row about once a second, through a random replica that is not leaving. The longest write, including any
retries, is the longest stall of any tenant. The proxies have --ttl 10s.`},

	"many": {Title: "Many tenants", Text: `
Three replicas with S3 have 1,000 tenants of 50 tables, or as many as --tenants says. First, 32 callers send requests
for one replica's tenants to that replica (**local**), and to another (**forwarded**).

In the **deployment**, the replicas are replaced as above, while 8 callers each write to a random tenant every 100 ms. It
ends when every tenant has been read. In the **crash**, one replica's application is killed, and 32 callers read its
tenants. CPU times are those of all proxies, without their applications. The proxies have --drain-timeout 2m.`},

	"alarms": {Title: "Alarms", Text: `
The proxies have --alarm and S3, and each tenant has one alarm. Its lateness ends when the application gets the call.
Afterward, each tenant's database must show that its alarm has taken effect once.

- **Sleeping** and **open** tenants of one replica are due 50 ms apart.
- **Varied:** the same, but each handler waits 200 ms, and every other response takes 5 to 50 ms, also a health check.
- **Host lost:** one of three replicas and its application get SIGKILL, 100 ms before all its tenants are due. The target
  is the default TTL plus 2 s.
- **Due together:** one replica has 10,000 sleeping tenants, or as many as --tenants says, with the same alarm.
- **Heavy traffic:** the same with a fifth of those tenants.

In the last three, other tenants read and write in turn: 8 of them about 100 times a second in total or, for heavy traffic,
64 without a pause. Their requests are measured for 20 s **before** the alarms, and **during** them, until the last is
done. Heavy traffic ends after 40 s at the latest. The CPU time per alarm includes that of those requests.

For the CPU time of a **write**, 32 callers write to one tenant each, which has 50 tables and an alarm for the next day.`},

	"herd": {Title: "Memory for transfers", Text: `
Imported tenants **start** at the same time on one proxy with S3, as after a crash, and write one row each. On another
proxy, new tenants then **upload** the same amount at the same time, in one transaction each.

Memory is the peak resident set of the proxy, without its application. The proxies have --ttl 10s and
--sqlite-timeout 2m.`},

	"crash": {Title: "Crash", Text: `
One of three replicas has all tenants, with one row each, when its application is killed. 32 callers read them
through the survivors, until each is served with its row. In each store's **baseline**, the application opens no
database, so there is nothing to restore.`},

	"standby": {Title: "Standby", Text: `
A service with --key main and S3 has an imported database, a leader, and a new standby that has had time to download
it. A caller writes a row about every 50 ms through the standby. Then the leader's **server crashes**, its **host is
lost** (its proxy is killed, so its lease must expire), or its proxy gets SIGTERM for a **handover**. The table shows
the longest time between two acknowledged writes.

The requests of the **idle standby** include its reads of leasenode.json.`},

	"busy": {Title: "Standby of a busy database", Text: `
The caller also rewrites 1 MB of rows every second, so the leader merges uploads and stores new snapshots. Its server
crashes every 6 to 18 s, and the two replicas change roles.`},

	"idle": {Title: "Idle tenants", Text: `
Each tenant writes a row and stays open. Memory is the growth of the proxies' resident set.

All proxies then get SIGTERM together, with --shutdown-delay 0. The shutdown time includes a fixed wait of 2 s: a proxy
that has given up its tenants keeps listening, because other proxies may still forward requests to it.`},
}

// sqliteScale is the size of a run.
type sqliteScale struct {
	rounds, readRounds        int // repetitions in most phases, and in the reads phase
	openTenants, crashTenants int // tenants in the idle phase, and in the crash phase
	manyTenants, alarmTenants int
	alarmBaseline             time.Duration // how long the alarms phase measures requests before its alarms
	idle                      time.Duration // how long the idle phase watches the store
	standbyMB                 int           // the larger database of the standby phase
	wakes, deploy, herd, busy batch
}

// batch is a number of tenants, wakes or takeovers, and the size of each database.
type batch struct{ count, sizeMB int }

// SQLiteSuite is "bench sqlite".
type SQLiteSuite struct {
	Suite
	quick   bool
	tenants int // in the phases "many" and "alarms", or 0 for the default
	scale   sqliteScale
}

// Flags implements [suite.Suite].
func (s *SQLiteSuite) Flags(flags *flag.FlagSet) {
	s.only = []string{
		"writes", "writers", "reads", "trips", "wakes", "move", "deploy", "many", "alarms", "herd", "crash", "standby", "busy",
		"idle",
	}
	suite.SubsetFlag(flags, "only", &s.only)
	flags.BoolVar(&s.quick, "quick", false, "use fewer rounds, and fewer and smaller tenants")
	flags.IntVar(&s.tenants, "tenants", 0, "the number of tenants in the phases \"many\" (default 1,000) and \"alarms\" (10,000)")
}

// Validate implements [suite.Suite].
func (s *SQLiteSuite) Validate() error {
	s.scale = sqliteScale{
		rounds: 3, readRounds: 9, openTenants: 5000, crashTenants: perReplica, idle: 10 * time.Second,
		wakes: batch{count: 20, sizeMB: 50}, deploy: batch{count: 30, sizeMB: 20}, herd: batch{count: 12, sizeMB: 70},
		manyTenants: 1000, standbyMB: 1000, busy: batch{count: 10, sizeMB: 100},
		alarmTenants: crowdTenants, alarmBaseline: 20 * time.Second,
	}
	if s.quick {
		s.scale = sqliteScale{
			rounds: 1, readRounds: 3, openTenants: 500, crashTenants: 100, idle: 2 * time.Second,
			wakes: batch{count: 5, sizeMB: 5}, deploy: batch{count: 6, sizeMB: 2}, herd: batch{count: 4, sizeMB: 5},
			manyTenants: 100, standbyMB: 20, busy: batch{count: 2, sizeMB: 10},
			alarmTenants: 200, alarmBaseline: 2 * time.Second,
		}
	}
	if s.tenants < 0 {
		return fmt.Errorf("--tenants is %d, but must be positive", s.tenants)
	}
	s.scale.manyTenants = cmp.Or(s.tenants, s.scale.manyTenants)
	s.scale.alarmTenants = cmp.Or(s.tenants, s.scale.alarmTenants)
	return nil
}

// Run implements [suite.Suite].
func (s *SQLiteSuite) Run(ctx context.Context, o suite.Options) (_ *report.Report, err error) {
	s.Options = o
	s.Dir, err = filepath.Abs(o.Dir) // for --sqlite
	if err != nil {
		return nil, err
	}

	server, err := seaweed.Start(ctx, filepath.Join(s.Dir, "seaweed"))
	if err != nil {
		return nil, err
	}
	defer server.Stop()

	link, err := startS3Link(server.URL)
	if err != nil {
		return nil, err
	}
	defer link.Close()

	err = s.runPhases(ctx, []store{
		{name: "directory", url: filepath.Join(s.Dir, "store")},
		{name: "S3", url: "s3://" + server.Bucket, env: server.Env(link.URL), link: link},
	})
	return s.results.report(sqliteIntro), err
}

// runPhases runs each phase on each store. A trial that fails is reported as a missed target.
func (s *SQLiteSuite) runPhases(ctx context.Context, stores []store) (failures error) {
	type trials []func(*sqliteTrial, context.Context) error
	phases := map[string]struct {
		run    trials
		onlyS3 bool // because it measures the traffic on the link, or needs its limits
	}{
		"writes":  {run: trials{(*sqliteTrial).writesPhase}},
		"writers": {run: trials{(*sqliteTrial).writersPhase}},
		"reads":   {run: trials{(*sqliteTrial).readsPhase}},
		"trips":   {run: trials{(*sqliteTrial).tripsPhase}, onlyS3: true},
		"wakes":   {run: trials{(*sqliteTrial).wakesPhase}, onlyS3: true},
		"move":    {run: trials{(*sqliteTrial).movePhase}},
		"deploy":  {run: trials{(*sqliteTrial).deployPhase}, onlyS3: true},
		"many":    {run: trials{(*sqliteTrial).manyPhase}, onlyS3: true},
		"alarms": {onlyS3: true, run: trials{
			(*sqliteTrial).healthyAlarms, (*sqliteTrial).variedSleepingAlarms, (*sqliteTrial).variedOpenAlarms,
			(*sqliteTrial).lostAlarms, (*sqliteTrial).crowdAlarms, (*sqliteTrial).busyAlarms, (*sqliteTrial).alarmCost,
		}},
		"herd":    {run: trials{(*sqliteTrial).herdPhase}, onlyS3: true},
		"crash":   {run: trials{(*sqliteTrial).crashPhase}},
		"standby": {run: trials{(*sqliteTrial).standbyPhase}, onlyS3: true},
		"busy":    {run: trials{(*sqliteTrial).busyPhase}, onlyS3: true},
		"idle":    {run: trials{(*sqliteTrial).idlePhase}},
	}
	for _, phase := range s.only {
		s.results.begin(sqliteSections[phase])
		for _, store := range stores {
			if phases[phase].onlyS3 && !store.isS3() {
				continue
			}
			name := store.name + ", phase " + phase
			s.logf("%s", name)
			for i, run := range phases[phase].run {
				store := store
				store.url += fmt.Sprint("/", phase, i) // each trial has a new cluster, and clusters cannot share a store
				err := s.runTrial(ctx, nil, func(t *trial, ctx context.Context) error {
					return run(&sqliteTrial{trial: t, store: store, scale: s.scale}, ctx)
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
	}
	return failures
}
