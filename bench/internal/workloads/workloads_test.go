package workloads_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/leasenode/leasenode/bench/internal/etcdmember"
	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/slow"
	"github.com/leasenode/leasenode/bench/internal/sut"
	"github.com/leasenode/leasenode/bench/internal/workloads"
	"github.com/leasenode/leasenode/internal/test/memdir"
	"github.com/leasenode/leasenode/internal/test/proctest"
)

var binaries proctest.Binaries

func TestMain(m *testing.M) {
	if etcdmember.IsMember(os.Args[1:]) {
		fmt.Fprintln(os.Stderr, etcdmember.Run(os.Args[1:]))
		os.Exit(1)
	}
	if len(os.Args) == 3 && os.Args[1] == workloads.HoldersCommand {
		if err := workloads.ServeHolders(context.Background(), os.Args[2], os.Stdin, os.Stdout); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	goleak.VerifyTestMain(m, goleak.Cleanup(func(code int) {
		_ = binaries.Remove()
		os.Exit(code)
	}))
}

// start starts real clusters of etcd and leasenode.
func start(t *testing.T, home sut.Home) workloads.Clusters {
	t.Helper()
	var clusters workloads.Clusters
	var err error
	clusters.Etcd, err = sut.StartEtcd(t.Context(), home)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { closeCluster(t, clusters.Etcd) })
	clusters.Leasenode, err = sut.StartLeasenode(t.Context(), home, sut.Leasenode{Binary: binaries.Leasenode(t)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { closeCluster(t, clusters.Leasenode) })
	return clusters
}

func closeCluster(t *testing.T, cluster *sut.Cluster) {
	t.Helper()
	if err := cluster.Close(); err != nil {
		t.Error(err)
	}
}

// TestPhasesProduceFigures is a smoke test: it is too short for meaningful figures.
func TestPhasesProduceFigures(t *testing.T) {
	// A slow fsync could cause an election, which fails the calls to etcd.
	clusters := start(t, sut.Home{Dir: memdir.New(t)})
	progress := func(line string) { t.Log(line) }
	t.Run("load", func(t *testing.T) {
		load := workloads.NewLoad(clusters, progress)
		defer func() {
			if err := load.Close(); err != nil {
				t.Error(err)
			}
		}()
		found := load.Run(t.Context(), workloads.Plan{Rounds: 1, WarmUp: 50 * time.Millisecond, Window: 500 * time.Millisecond})
		checkResults(t, found)
		if len(found.Costs) == 0 {
			t.Error("Costs is empty")
		}
		for _, row := range found.Rows {
			for _, system := range []report.System{report.Etcd, report.Leasenode} {
				if len(row.Figures[system]) != 1 {
					t.Errorf("%s: %d figures for %s, want 1", row.Work, len(row.Figures[system]), system)
				}
			}
		}
	})
	t.Run("wide", func(t *testing.T) {
		load := workloads.NewWideLoad(clusters, progress)
		checkResults(t, load.Run(t.Context(), workloads.Plan{Rounds: 1, Window: 100 * time.Millisecond}))
		if err := load.Close(); err != nil {
			t.Error(err)
		}
	})
	t.Run("large", func(t *testing.T) {
		plan := workloads.Plan{Rounds: 1, Window: 100 * time.Millisecond, LargeKeys: 500}
		found, err := workloads.Large(t.Context(), start(t, sut.Home{Dir: memdir.New(t)}), plan, progress)
		if err != nil {
			t.Error(err)
		}
		checkResults(t, found)
	})
	t.Run("tls", func(t *testing.T) { checkCostOfTLS(t, clusters) })
	t.Run("rest", func(t *testing.T) {
		found := workloads.Rest(t.Context(), clusters, workloads.RestPlan{Rounds: 2, Window: 100 * time.Millisecond})
		checkResults(t, workloads.Results{Rows: found.Rest, Faults: found.Faults})
	})
	t.Run("fleets at rest", func(t *testing.T) {
		home, err := sut.Home{Dir: memdir.New(t)}.WithTLS()
		if err != nil {
			t.Fatal(err)
		}
		secured := start(t, home)
		secured.EtcdTLS, secured.LeasenodeTLS = secured.Etcd, secured.Leasenode
		found := workloads.RestFleets(t.Context(), secured, 3, workloads.RestPlan{Rounds: 2, Window: 200 * time.Millisecond})
		checkResults(t, workloads.Results{Rows: found.Rest, Faults: found.Faults})
	})
	t.Run("failover", func(t *testing.T) {
		checkResults(t, workloads.Failover(t.Context(), workloads.Targets(clusters), 1, progress))
	})
}

func TestDelaysApplyToEverySystem(t *testing.T) {
	// The delays are far above the usual latency, so that a missing one shows.
	delays := slow.Delays{Sync: 10 * time.Millisecond, RoundTrip: 40 * time.Millisecond}
	home := sut.Home{Dir: memdir.New(t), Delays: delays}
	clusters := start(t, home)
	var err error
	clusters.ZooKeeper, err = sut.StartZooKeeper(t.Context(), home)
	if err == nil {
		t.Cleanup(func() { closeCluster(t, clusters.ZooKeeper) })
	} else if !errors.Is(err, sut.ErrNotInstalled) {
		t.Fatal(err)
	}
	load := workloads.NewDelayedLoad(clusters, delays, func(line string) { t.Log(line) })
	found := load.Run(t.Context(), workloads.Plan{Rounds: 1, Window: 500 * time.Millisecond})
	if err := load.Close(); err != nil {
		t.Error(err)
	}
	checkResults(t, found)
	least := float64((delays.Sync + delays.RoundTrip).Milliseconds())
	for _, row := range found.Rows {
		for system := range row.Figures {
			if got := row.Figure(system); row.Unit == report.Milliseconds && got < least {
				t.Errorf("%s, %s: %v ms, want at least %v", row.Work, system, got, least)
			}
		}
	}
}

// checkCostOfTLS starts clusters with TLS and checks that they are compared with those without.
func checkCostOfTLS(t *testing.T, clusters workloads.Clusters) {
	home, err := sut.Home{Dir: memdir.New(t)}.WithTLS()
	if err != nil {
		t.Fatal(err)
	}
	secured := start(t, home)
	clusters.EtcdTLS, clusters.LeasenodeTLS = secured.Etcd, secured.Leasenode
	load := workloads.NewTLSLoad(clusters, func(line string) { t.Log(line) })
	found := load.Run(t.Context(), workloads.Plan{Rounds: 1, WarmUp: 50 * time.Millisecond, Window: 500 * time.Millisecond})
	if err := load.Close(); err != nil {
		t.Error(err)
	}
	checkResults(t, found)
	hasRatio := func(r report.Row) bool {
		_, ok := r.Ratio(report.PlainLeasenode)
		return ok
	}
	if !slices.ContainsFunc(found.Rows, hasRatio) {
		t.Error("no row has a ratio to leasenode without TLS")
	}
}

// checkResults requires figures for both systems in every row, and no errors.
func checkResults(t *testing.T, found workloads.Results) {
	t.Helper()
	for _, fault := range found.Faults {
		t.Error(fault)
	}
	if len(found.Rows) == 0 {
		t.Error("Rows is empty")
	}
	for _, row := range append(found.Rows, found.Costs...) {
		for _, system := range []report.System{report.Etcd, report.Leasenode} {
			if len(row.Figures[system]) == 0 {
				t.Errorf("%s: no figure for %s", row.Work, system)
			}
		}
	}
	for _, row := range found.Rows {
		if note := row.Notes[report.ZooKeeper]; note != "" && note != workloads.NotInstalled {
			t.Errorf("%s: ZooKeeper note = %q, want none or NotInstalled", row.Work, note)
		}
	}
}
