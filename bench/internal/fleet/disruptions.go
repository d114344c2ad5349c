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
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file has the steps of the scenarios that disrupt a loaded cluster: disturb, killHolder and suspendQuorum.
//
// Meanwhile, the load generator, t.fleet, tries to hold t.fleet.offered keys. It is "full" when it holds them all, and
// counts a "fence" whenever a key stops being held. The steps use these helpers:
//
//	t.hold(ctx, d)       lets the load run for d, and fails if there are too many fences
//	t.note(format, ...)  adds a remark to the report
//	await(ctx, d, f)     polls f for up to d, and reports whether it became true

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
	t.note("Listing all leases took %.1f s.", time.Since(listing).Seconds())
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
	t.note("The trial ended %.0f s after its window.", time.Since(began).Seconds())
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
				sut.Sleep(ctx, protocol.RetryAfter(err))
			}
		})
	}

	// A snapshot is new if it is younger than this call.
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
	t.note("Every node took a snapshot of %.1f MiB.", size/mib)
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

// killHolder measures how soon the keys of a dead holder become available:
//
//  1. A new holder, the victim, acquires as many keys as all other holders together. It then stops without a release.
//  2. A successor waits to acquire a sample of the victim's keys: up to 100, evenly spaced.
//  3. A listing must show that only the sample is held, and so that the victim's other keys are free too.
//  4. The load runs on for the time afterward.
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
	t.note("The %s keys of the dead holder were available %.1f s after it stopped.",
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
		t.note("The leader, n%d, was killed, and n%d took over.", old+1, next+1)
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
// time stable.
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
