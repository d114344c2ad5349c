package fleet

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/bench/internal/sut"
	"github.com/leasenode/leasenode/lease"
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
	small       = "10k"
	padded      = "10k-4kb"
	large       = "100k"
	million     = "1m"
	deadHolder  = "dead-holder"
	manyHolders = "5k-holders"
	standalone  = "standalone"
	overload    = "overload"
	surge       = "surge"
	outage      = "outage"
)

const (
	warmUp = 5 * time.Second
	// disturbance is the minimum length of [trial.disturb].
	disturbance = 3 * time.Minute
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
	name                   string
	systems                []string
	leases, attributeBytes int
	window                 time.Duration // how long to measure
	// holderPerKey gives each key its own holder, and so its own session. The holders share the clients.
	holderPerKey bool
	// noSessions makes the holders renew each lease, as they do beyond their session quota.
	noSessions bool
	// prepare runs before the measured window, observe during it, and finish, if set, after it.
	prepare, finish func(*trial, context.Context) error
	observe         func(*trial, context.Context, time.Duration) error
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
		{
			name:           padded,
			systems:        leasenodeOnly,
			leases:         10_000,
			attributeBytes: 4000,
			window:         short,
			prepare:        fill,
			observe:        hold,
		},
		{name: large, systems: both, leases: 100_000, window: long, prepare: fill, observe: hold},
		{
			name:    million,
			systems: leasenodeOnly,
			leases:  1_000_000,
			window:  long,
			prepare: fill,
			observe: hold,
			finish:  (*trial).disturb,
		},
		{
			name:    deadHolder,
			systems: leasenodeOnly,
			leases:  100_000,
			window:  10 * time.Second,
			prepare: fill,
			observe: (*trial).killHolder,
		},
		{
			name:         manyHolders,
			systems:      leasenodeOnly,
			leases:       5000,
			holderPerKey: true,
			window:       short,
			prepare:      fill,
			observe:      hold,
		},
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
			name:         surge,
			systems:      leasenodeOnly,
			leases:       100_000,
			holderPerKey: true,
			window:       long,
			prepare:      (*trial).awaitRejection,
			observe:      hold,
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
			t.note("last error: %v", *err)
		}
		return fmt.Errorf("not all leases were acquired in %.0f s", time.Since(began).Seconds())
	}
	if t.fleet.collapsed() {
		return errCollapsed
	}
	t.note("acquired in %.1f s", time.Since(began).Seconds())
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
			t.note("capacity %s, found in %.0f s", count(held), time.Since(began).Seconds())
			t.fleet.offered.Store(2 * held)
			return nil
		}
	}
	return errNoCapacity
}

// awaitRejection waits until the first acquire is rejected.
func (t *trial) awaitRejection(ctx context.Context) error {
	await(ctx, t.fillTimeout, func() bool {
		return t.fleet.rejections.Load() > 0 || t.fleet.collapsed() || t.fleet.full()
	})
	if t.fleet.collapsed() {
		return errCollapsed
	}
	if t.fleet.rejections.Load() == 0 {
		return errNoCapacity
	}
	return nil
}

// disturb forces a snapshot, lists all leases, kills the leader and restarts it.
func (t *trial) disturb(ctx context.Context) error {
	began := time.Now()
	window := t.scaled(disturbance)
	ctx, cancel := context.WithTimeout(ctx, 2*disturbance)
	defer cancel()
	if err := t.snapshot(ctx); err != nil {
		return err
	}

	listing := time.Now()
	if err := t.checkLive(ctx, t.fleet.prefix, t.fleet.offered.Load()); err != nil {
		return err
	}
	t.note("listed all in %.1f s", time.Since(listing).Seconds())
	killed, err := t.killLeader(ctx)
	if err != nil {
		return err
	}

	// The fences that a failover causes take up to a TTL to show.
	if err := t.hold(ctx, t.ttl); err != nil {
		return err
	}
	if err := t.cluster.Restart(killed); err != nil {
		return err
	}
	err = t.hold(ctx, max(t.ttl, window-time.Since(began)))
	t.note("disturbed for %.0f s after the window", time.Since(began).Seconds())
	return err
}

// snapshot fills the log with large acquires of one key until every node has taken a snapshot.
// Session renewals alone would take hours.
func (t *trial) snapshot(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	began := time.Now()
	req := lease.AcquireRequest{
		Key:        "filler",
		Owner:      "filler",
		TTL:        t.ttl,
		Attributes: map[string]string{"padding": strings.Repeat("x", 4000)},
	}
	const writers = 32
	for range writers {
		wg.Go(func() {
			for ctx.Err() == nil {
				_, err := t.admin.Acquire(ctx, req) // enters the log even though the key is already held
				sut.Sleep(ctx, lease.RetryAfter(err))
			}
		})
	}

	var size float64
	for i, url := range t.cluster.Metrics() {
		tookSnapshot := await(ctx, disturbance, func() bool {
			values, _ := sut.Scrape(ctx, url)
			size = values["leasenode_snapshot_bytes"]
			return size > 0 && values["leasenode_snapshot_age_seconds"] < time.Since(began).Seconds()
		})
		if !tookSnapshot {
			return fmt.Errorf("n%d took no snapshot", i+1)
		}
	}
	t.note("every node took a snapshot of %.1f MiB", size/mib)
	return nil
}

// checkLive lists the keys under prefix, and returns an error unless want of them are held.
func (t *trial) checkLive(ctx context.Context, prefix string, want int64) error {
	var live int64
	req := lease.ListRequest{Prefix: prefix, Selection: lease.HeldOnly, PageSize: lease.MaxPageSize}
	for {
		page, err := t.admin.List(ctx, req)
		if err != nil {
			return err
		}
		live += int64(len(page.Results))
		req.PageToken = page.NextPageToken
		if req.PageToken == "" {
			break
		}
	}
	if live != want {
		return fmt.Errorf("%s has %d live leases, want %d", prefix, live, want)
	}
	return nil
}

// killHolder measures how soon the keys of a dead holder become available. It adds a holder with as many keys as
// all others together, and stops it without a release. It then waits to acquire up to 100 of those keys, evenly
// spaced. Once it has them, a listing must show all the other keys as free.
func (t *trial) killHolder(ctx context.Context, afterward time.Duration) error {
	victim := &fleet{prefix: "victim/"}
	victim.offered.Store(t.fleet.offered.Load())
	stoppedAt, err := t.fillAndStop(ctx, victim)
	if err != nil {
		return err
	}

	sampleSize := min(100, victim.offered.Load())
	var waiters errgroup.Group
	for i := range sampleSize {
		waiters.Go(func() error {
			key := victim.key((i + 1) * victim.offered.Load() / sampleSize)
			_, err := t.admin.Acquire(ctx, lease.AcquireRequest{
				Key:   key,
				Owner: "successor",
				TTL:   time.Minute,
				Wait:  3 * t.ttl,
			})
			return err
		})
	}

	if err := waiters.Wait(); err != nil {
		return err
	}
	if err := t.checkLive(ctx, victim.prefix, sampleSize); err != nil {
		return err
	}

	t.recovery = time.Since(stoppedAt)
	t.note("the %s keys of another holder were available %.1f s after it stopped",
		count(victim.offered.Load()), t.recovery.Seconds())
	return t.hold(ctx, afterward)
}

// fillAndStop has one holder acquire the keys of f, keep them for a TTL, and stop.
func (t *trial) fillAndStop(ctx context.Context, f *fleet) (stopped time.Time, err error) {
	o, err := t.newOwner(f, "victim")
	if err != nil {
		return stopped, err
	}
	defer func() { _ = o.Close() }()
	f.owners = []owner{o}
	var wg sync.WaitGroup
	defer wg.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() { f.run(ctx, t.callers) })
	filled := await(ctx, t.fillTimeout, f.full)
	fenced := false
	if filled {
		fenced = await(ctx, t.ttl, func() bool { return f.fences.Load() > 0 })
	}

	if !filled || fenced {
		return stopped, fmt.Errorf("one holder held %d of %d leases, with %d fences",
			f.held.Load(), f.offered.Load(), f.fences.Load())
	}
	return time.Now(), nil
}

// killLeader returns the node that it killed, once another one leads.
func (t *trial) killLeader(ctx context.Context) (int, error) {
	old, err := t.leader(ctx)
	if err != nil {
		return 0, err
	}
	if err := t.cluster.Kill(old); err != nil {
		return 0, err
	}
	next, err := t.leader(ctx)
	if err == nil {
		t.note("killed leader n%d, n%d took over", old+1, next+1)
	}
	return old, err
}

// leader waits until the cluster has a leader, and returns its index.
func (t *trial) leader(ctx context.Context) (node int, err error) {
	await(ctx, 30*time.Second, func() bool {
		node, err = t.cluster.Leader(ctx)
		return err == nil
	})
	return node, err
}

// suspendQuorum stops the leader and a follower for 1.5 TTLs. Unlike killed nodes, they resume with
// a backlog of requests. The fleet has recovered once it holds all leases and keeps them for the
// given time.
func (t *trial) suspendQuorum(ctx context.Context, stable time.Duration) error {
	leader, err := t.leader(ctx)
	if err != nil {
		return err
	}
	signal := func(s os.Signal) error {
		return errors.Join(t.cluster.Process(leader).Signal(s), t.cluster.Process((leader+1)%nodes).Signal(s))
	}
	if err := signal(syscall.SIGSTOP); err != nil {
		return err
	}

	sut.Sleep(ctx, t.ttl*3/2)
	t.note("%s held after %v without a quorum", count(t.fleet.held.Load()), t.ttl*3/2)
	if err := signal(syscall.SIGCONT); err != nil {
		return err
	}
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
			t.note("all held again %.1f s later", took.Seconds())
			return ctx.Err()
		}
	}
	return fmt.Errorf("not recovered within %v", limit)
}
