package main

import (
	"context"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// checked is a cluster for conformance to check.
type checked struct {
	fakeCluster
	retired int
}

func (c *checked) Retire(_ context.Context, req lease.RetireRequest) ([]lease.Outcome, error) {
	outcomes := make([]lease.Outcome, len(req.Keys))
	for i, key := range req.Keys {
		result, err := c.Get(context.Background(), lease.GetRequest{Key: key})
		if err != nil || result.Remaining > 0 {
			outcomes[i].Err = &lease.InUseError{Key: key}
			continue
		}
		outcomes[i].Result.Changed = true
		c.retired++
	}
	return outcomes, nil
}

// TestConformance checks that the command tells a store that keeps the contract from one that does not,
// and from one that does not answer, and that it leaves no lease behind.
func TestConformance(t *testing.T) {
	for name, c := range map[string]struct {
		wrap func(lease.Store) lease.Store
		code int
	}{
		"healthy": {func(s lease.Store) lease.Store { return s }, exitOK},
		"broken":  {leasetest.BrokenStores()["AdmitsHolderAgain"], exitFailed},
		"down": {func(s lease.Store) lease.Store {
			faulty := leasetest.NewFaulty(s)
			faulty.Partition()
			return faulty
		}, exitUnavailable},
		"goes down": {func(s lease.Store) lease.Store {
			faulty := leasetest.NewFaulty(s)
			time.AfterFunc(50*time.Millisecond, faulty.Partition) // while a check waits
			return faulty
		}, exitUnavailable},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				memory := leasetest.NewMemory(lease.NewSystemClock())
				cluster := &checked{fakeCluster: fakeCluster{Store: c.wrap(memory), Watcher: memory}}
				got := invocation{cluster: cluster}.run("conformance", "-o", "json")
				check(t, "code "+got.stderr, got.code, c.code)
				if c.code == exitUnavailable {
					return
				}
				var result conformanceJSON
				if err := json.Unmarshal([]byte(got.stdout), &result); err != nil {
					t.Fatal(err)
				}
				check(t, "failed", result.Failed > 0, c.code == exitFailed)
				check(t, "all checks are told", len(result.Checks), len(leasetest.Checks())+len(leasetest.WatchChecks()))
				check(t, "without a clock, some are run in part", result.Partial > 0, true)
				check(t, "keys are retired", cluster.retired > 0 && result.RemainingKeys == 0, true)
				held, err := memory.List(t.Context(), lease.ListRequest{Selection: lease.HeldOnly})
				if err != nil || len(held.Results) > 0 {
					t.Errorf("%d leases are left, %v", len(held.Results), err)
				}
			})
		})
	}
	if got := (invocation{}).run("conformance", "--prefix", strings.Repeat("p", maxConformancePrefix+1)); got.code != exitUsage {
		t.Errorf("%+v", got)
	}
}

// TestConformanceOfACluster runs all checks on real nodes with a test clock, twice: the second time
// epochs do not begin at 1.
func TestConformanceOfACluster(t *testing.T) {
	if testing.Short() {
		t.Skip("TestConformance of node runs the checks on real nodes, too")
	}
	t.Parallel()
	d := startStopped(t, 3)
	for range 2 {
		var result conformanceJSON
		d.must(t, &result, "conformance", "--data-dir", d.dir)
		if result.Partial+result.Failed+result.RemainingKeys > 0 || result.Passed == 0 || !result.TestClock {
			t.Errorf("%+v", result)
		}
	}
	d.stopsCleanly(t, d.interrupt)
}
