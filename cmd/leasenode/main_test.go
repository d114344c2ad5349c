package main

import (
	"bytes"
	"cmp"
	"context"
	"flag"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/proctest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// The tests of this package run commands in two ways. An invocation, in this file, calls run inside the test
// process, with a fake cluster. launch and startDev, in process_test.go, start the real binary.
//
// Tests with timers run in synctest.Test, where time is simulated, so that waiting takes no real time.

// binaries are the programs that tests run as processes.
var binaries proctest.Binaries

func TestMain(m *testing.M) {
	runHelper(os.Args[1:])
	flag.Parse()
	waitTimeout = polltest.Limit()
	proctest.DefaultSignals()
	goleak.VerifyTestMain(m, goleak.Cleanup(func(code int) {
		_ = binaries.Remove()
		os.Exit(code)
	}))
}

// fakeCluster implements clusterClient. Lease operations go to Store and Watcher, and panic if the test has not
// set them. Queries return the other fields, and administrative changes succeed without an effect.
type fakeCluster struct {
	lease.Store
	lease.Watcher
	status    client.Status
	statusErr error
	health    client.Health
	waiters   []lease.Waiter
	sessions  map[lease.SessionID]lease.SessionsPage // the page for each value of the request's After
}

func (f fakeCluster) Status(context.Context) (client.Status, error) { return f.status, f.statusErr }
func (f fakeCluster) Health(context.Context) (client.Health, error) { return f.health, f.statusErr }
func (f fakeCluster) Close() error                                  { return nil }

func (f fakeCluster) Settings(context.Context) (map[string]uint64, error) { return nil, nil }

func (f fakeCluster) ChangeSettings(_ context.Context, changes map[string]uint64) (map[string]uint64, error) {
	return changes, nil
}

func (f fakeCluster) Evict(context.Context, lease.EvictRequest) (lease.Result, error) {
	return lease.Result{}, nil
}

func (f fakeCluster) Retire(_ context.Context, req lease.RetireRequest) ([]lease.Outcome, error) {
	return make([]lease.Outcome, len(req.Keys)), nil
}

func (f fakeCluster) Backup(context.Context, io.Writer) error { return nil }

func (f fakeCluster) Restore(context.Context, []byte) (lease.RestoreProgress, error) {
	return lease.RestoreProgress{}, nil
}

func (f fakeCluster) Init(_ context.Context, req lease.InitRequest) (lease.InitResult, error) {
	return lease.InitResult{ClusterID: "c1", EpochFloor: req.EpochFloor}, nil
}

func (f fakeCluster) ChangeMember(context.Context, lease.MemberChange) error { return nil }

func (f fakeCluster) Sessions(_ context.Context, req lease.SessionsRequest) (lease.SessionsPage, error) {
	return f.sessions[req.After], nil
}

// Waiters returns pages of two.
func (f fakeCluster) Waiters(_ context.Context, req lease.WaitersRequest) (lease.WaitersPage, error) {
	return lease.WaitersPage{Waiters: f.waiters[req.Skip:min(req.Skip+2, len(f.waiters))], Total: len(f.waiters)}, nil
}

// outcome is the exit code and the output of a run.
type outcome struct {
	code           int
	stdout, stderr string
}

// invocation runs commands on a fake cluster.
type invocation struct {
	cluster clusterClient
	env     []string
	ctx     context.Context // nil for context.Background
	zone    *time.Location  // nil for UTC
	stdin   string
}

func (i invocation) run(args ...string) outcome {
	var stdout, stderr bytes.Buffer
	ctx := i.ctx
	if ctx == nil {
		ctx = context.Background()
	}
	code := run(ctx, process{
		name: "leasenode", args: args, env: i.env, stdin: strings.NewReader(i.stdin), stdout: &stdout, stderr: &stderr, zone: cmp.Or(i.zone, time.UTC),
		dial: func([]string, ...client.Option) (clusterClient, error) { return i.cluster, nil },
	})
	return outcome{code, stdout.String(), stderr.String()}
}

// pausedStore returns an in-memory lease store, on a clock that only the test moves. The clock starts at
// 2030-01-02T03:04:05.678Z, which is 1893553445678 in ms.
func pausedStore() (*leasetest.Memory, *leasetest.ManualClock) {
	clock := leasetest.NewManualClock(time.Date(2030, 1, 2, 3, 4, 5, 678_000_000, time.UTC))
	return leasetest.NewMemory(clock), clock
}
