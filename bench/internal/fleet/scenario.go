package fleet

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file lists the scenarios and implements their steps, which [trial.run] calls.
//
// While a step runs, t.fleet acquires keys in the background. The steps steer and observe it through its counters:
//
//	offered     how many keys the holders try to hold
//	held        how many they hold now; the fleet is "full" when that reaches offered
//	fences      how often a key stopped being held; above a tenth of held, the fleet has "collapsed"
//	rejections  how many acquires the cluster rejected because of load
//
// t.note adds a remark to the report. await polls a condition, and reports whether it became true within a
// timeout.

// The scenarios.
const (
	small      = "10k"
	large      = "100k"
	standalone = "standalone"
	overload   = "overload"
	outage     = "outage"
)

const (
	warmUp = 5 * time.Second
	// etcdWindow limits the measured window of etcd. Its keepalives write nothing, so it takes no snapshots whose
	// cost a longer window would have to average out.
	etcdWindow = 15 * time.Second
)

var (
	errCollapsed  = errors.New("collapsed: the fences exceed a tenth of the held leases")
	errNoCapacity = errors.New("acquires were not persistently rejected")
)

// scenario describes a load, and what happens to the cluster while it is measured.
type scenario struct {
	name    string
	systems []string
	leases  int
	window  time.Duration // how long to measure
	// noSessions makes the holders renew each lease, as they do beyond their session quota.
	noSessions bool
	// prepare runs before the measured window, and observe during it.
	prepare func(*trial, context.Context) error
	observe func(*trial, context.Context, time.Duration) error
}

func scenarios() []scenario {
	leasenodeOnly := []string{leasenode}
	both := []string{leasenode, etcdPerHolder}
	fill := (*trial).fill
	exceed := (*trial).exceedCapacity
	hold := (*trial).hold
	const short, long = 30 * time.Second, time.Minute
	return []scenario{
		{name: small, systems: append(both, etcdPerKey), leases: 10_000, window: short, prepare: fill, observe: hold},
		{name: large, systems: both, leases: 100_000, window: long, prepare: fill, observe: hold},
		{
			name:       standalone,
			systems:    leasenodeOnly,
			leases:     15_000,
			noSessions: true,
			window:     short,
			prepare:    fill,
			observe:    hold,
		},
		{
			name:       overload,
			systems:    leasenodeOnly,
			leases:     1_000_000,
			noSessions: true,
			window:     long,
			prepare:    exceed,
			observe:    hold,
		},
		{
			name:    outage,
			systems: both,
			leases:  100_000,
			window:  10 * time.Second,
			prepare: fill,
			observe: (*trial).suspendQuorum,
		},
	}
}

// fill waits until all leases are held, and for the warm-up.
func (t *trial) fill(ctx context.Context) error {
	began := time.Now()
	timeout := t.fillTimeout
	done := func() bool { return t.fleet.full() || t.fleet.collapsed() }
	if t.system != leasenode {
		// etcd is compared only once all leases are held. So the fences until then are excused: they do not count
		// towards a collapse. It gets a quarter of the time, as --fill-timeout says.
		timeout /= 4
		done = func() bool {
			t.fleet.excused.Store(t.fleet.fences.Load())
			return t.fleet.full()
		}
	}

	if !await(ctx, timeout, done) {
		if err := t.fleet.failure.Load(); err != nil {
			t.note("The last error was: %v.", *err)
		}
		return fmt.Errorf("not all leases were acquired in %.0f s", time.Since(began).Seconds())
	}
	if t.fleet.collapsed() {
		return errCollapsed
	}
	t.fillTime = time.Since(began)
	return t.hold(ctx, t.scaled(warmUp))
}

// hold waits for d, unless the system collapses.
func (t *trial) hold(ctx context.Context, d time.Duration) error {
	if await(ctx, d, t.fleet.collapsed) {
		return errCollapsed
	}
	return ctx.Err()
}

// exceedCapacity finds how many leases the cluster can keep alive, and then offers twice as many. The capacity is
// reached when, during two TTLs, acquires are rejected and the held leases grow by less than 2 %.
func (t *trial) exceedCapacity(ctx context.Context) error {
	began := time.Now()
	for time.Since(began) < t.fillTimeout && !t.fleet.full() {
		heldBefore := t.fleet.held.Load()
		rejectionsBefore := t.fleet.rejections.Load()
		if err := t.hold(ctx, 2*t.ttl); err != nil {
			return err
		}
		held := t.fleet.held.Load()
		stoppedGrowing := held < heldBefore+heldBefore/50
		if stoppedGrowing && t.fleet.rejections.Load() > rejectionsBefore {
			t.note("The capacity was %s leases, found in %.0f s.", count(held), time.Since(began).Seconds())
			t.fleet.offered.Store(2 * held)
			return nil
		}
	}
	return errNoCapacity
}

// suspendQuorum stops the leader and a follower for 1.5 TTLs. Unlike killed nodes, they resume with
// a backlog of requests. The fleet has recovered once it holds all leases and keeps them for the
// time stable.
func (t *trial) suspendQuorum(ctx context.Context, stable time.Duration) error {
	leader, err := t.cluster.AwaitLeader(ctx)
	if err != nil {
		return err
	}
	signal := func(s os.Signal) error {
		return errors.Join(t.cluster.Process(leader).Signal(s), t.cluster.Process((leader+1)%nodes).Signal(s))
	}
	if err := signal(syscall.SIGSTOP); err != nil {
		return err
	}

	wakeup.Sleep(ctx, t.ttl*3/2)
	t.note("%s leases were held after %v without a quorum.", count(t.fleet.held.Load()), t.ttl*3/2)
	if err := signal(syscall.SIGCONT); err != nil {
		return err
	}

	// Wait until the fleet is full. If it then loses a lease within the time stable, start over.
	const limit = time.Minute
	resumed := time.Now()
	for time.Since(resumed) < limit {
		full := await(ctx, limit-time.Since(resumed), t.fleet.full)
		if !full {
			break
		}
		took := time.Since(resumed)
		fences := t.fleet.fences.Load()
		fencedAgain := await(ctx, stable, func() bool { return t.fleet.fences.Load() > fences })
		if !fencedAgain {
			t.recovery = took
			t.note("All were held again %.1f s later.", took.Seconds())
			return ctx.Err()
		}
	}
	return fmt.Errorf("not recovered within %v", limit)
}
