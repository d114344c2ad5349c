package sut_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/leasenode/leasenode/bench/internal/etcdmember"
	"github.com/leasenode/leasenode/bench/internal/sut"
	"github.com/leasenode/leasenode/internal/test/proctest"
)

var binaries proctest.Binaries

func TestMain(m *testing.M) {
	if etcdmember.IsMember(os.Args[1:]) {
		fmt.Fprintln(os.Stderr, etcdmember.Run(os.Args[1:]))
		os.Exit(1)
	}
	code := m.Run()
	_ = binaries.Remove()
	os.Exit(code)
}

func TestClusterRecoversFromLeaderKill(t *testing.T) {
	home := sut.Home{Dir: t.TempDir()}
	for name, start := range map[string]func(context.Context) (*sut.Cluster, error){
		"etcd": func(ctx context.Context) (*sut.Cluster, error) { return sut.StartEtcd(ctx, home) },
		"leasenode": func(ctx context.Context) (*sut.Cluster, error) {
			return sut.StartLeasenode(ctx, home, sut.Leasenode{Binary: binaries.Leasenode(t)})
		},
		"ZooKeeper": func(ctx context.Context) (*sut.Cluster, error) { return sut.StartZooKeeper(ctx, home) },
	} {
		t.Run(name, func(t *testing.T) {
			cluster, err := start(t.Context())
			if errors.Is(err, sut.ErrNotInstalled) {
				t.Skip(err)
			}
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() {
				pids := cluster.Pids()
				if err := cluster.Close(); err != nil {
					t.Error(err)
				}
				for _, pid := range pids {
					if syscall.Kill(pid, 0) == nil {
						t.Errorf("process %d is still running after Close", pid)
					}
				}
			})
			killLeader(t, cluster)
		})
	}
}

func killLeader(t *testing.T, cluster *sut.Cluster) {
	t.Helper()
	if cluster.Version() == "" || cluster.Version() == "unknown" {
		t.Errorf("Version() = %q, want a version number", cluster.Version())
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	leader, err := cluster.AwaitLeader(ctx)
	if err != nil {
		t.Fatal(err)
	}
	old := cluster.Pids()[leader]
	if err := cluster.Kill(leader); err != nil {
		t.Fatal(err)
	}
	if syscall.Kill(old, 0) == nil {
		t.Fatalf("process %d is still running after Kill", old)
	}
	if err := cluster.Restart(leader); err != nil {
		t.Fatal(err)
	}
	if err := cluster.AwaitReady(ctx); err != nil {
		t.Fatal(err)
	}
	if cluster.Pids()[leader] == old {
		t.Error("Restart did not start a new process")
	}
}
