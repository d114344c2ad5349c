package fleet

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/bench/internal/sut"
	"github.com/leasenode/leasenode/lease"
)

// The scenarios.
const (
	small     = "10k"
	padded    = "10k-4kb"
	large     = "100k"
	endurance = "200k"
	overload  = "overload"
	outage    = "outage"
)

const (
	warmUp = 5 * time.Second
	// etcdWindow can be short: keepalives write nothing, so there are no snapshots to average over.
	etcdWindow = 15 * time.Second
)

var (
	errCollapsed  = errors.New("collapsed: the fences exceed a tenth of the held leases")
	errNoSnapshot = errors.New("no snapshot in the window")
	errNoCapacity = errors.New("acquires were not persistently rejected")
)

type scenario struct {
	name                   string
	systems                []string
	leases, attributeBytes int
	window                 time.Duration
	// prepare runs before the measured window, and observe during it.
	prepare func(*trial, context.Context) error
	observe func(*trial, context.Context, time.Duration) error
}

func scenarios() []scenario {
	all := []string{leasenode, etcdPerKey, etcdPerHolder}
	fill, hold := (*trial).fill, (*trial).hold
	return []scenario{
		{small, all, 10_000, 0, 30 * time.Second, fill, hold},
		{padded, all, 10_000, 4000, 30 * time.Second, fill, hold},
		{large, all, 100_000, 0, time.Minute, fill, hold},
		{endurance, []string{leasenode}, 200_000, 0, 3 * time.Minute, fill, (*trial).disturb},
		{overload, []string{leasenode}, 5_000_000, 0, time.Minute, (*trial).exceedCapacity, hold},
		{outage, []string{leasenode, etcdPerHolder}, 100_000, 0, 10 * time.Second, fill, (*trial).suspendQuorum},
	}
}

// fill waits until all leases are held, and for the warm-up.
func (t *trial) fill(ctx context.Context) error {
	began := time.Now()
	timeout, done := t.fillTimeout, func() bool { return t.fleet.full() || t.fleet.collapsed() }
	if t.system != leasenode {
		// etcd is the reference for the steady state, so it may lose leases on the way there.
		timeout, done = timeout/4, func() bool {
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

// exceedCapacity waits for two TTLs in which acquires are rejected and the held leases grow by less
// than 2 %, and then offers twice their number.
func (t *trial) exceedCapacity(ctx context.Context) error {
	for began := time.Now(); time.Since(began) < t.fillTimeout && !t.fleet.full(); {
		held, rejections := t.fleet.held.Load(), t.fleet.rejections.Load()
		if err := t.hold(ctx, 2*t.ttl); err != nil {
			return err
		}
		if now := t.fleet.held.Load(); now < held+held/50 && t.fleet.rejections.Load() > rejections {
			t.note("capacity %s, found in %.0f s", count(now), time.Since(began).Seconds())
			t.fleet.offered.Store(2 * now)
			return nil
		}
	}
	return errNoCapacity
}

// disturb lists all leases, kills the leader and restarts it. The other nodes must have taken a
// snapshot by the end.
func (t *trial) disturb(ctx context.Context, window time.Duration) error {
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, window+time.Minute)
	defer cancel()
	if err := t.hold(ctx, window/4); err != nil {
		return err
	}
	if err := t.list(ctx); err != nil {
		return err
	}
	if err := t.hold(ctx, window*2/3-time.Since(began)); err != nil {
		return err
	}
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
	if err := t.hold(ctx, window-time.Since(began)); err != nil {
		return err
	}
	for i, url := range t.cluster.Metrics() {
		if i == killed {
			continue
		}
		values, err := sut.Scrape(ctx, url)
		if err != nil {
			return err
		}
		if age := values["leasenode_snapshot_age_seconds"]; values["leasenode_snapshot_bytes"] == 0 || age > time.Since(began).Seconds() {
			return fmt.Errorf("n%d: %w", i+1, errNoSnapshot)
		}
		t.note("n%d took a snapshot of %.1f MiB", i+1, values["leasenode_snapshot_bytes"]/mib)
	}
	return nil
}

func (t *trial) list(ctx context.Context) error {
	c, err := t.cluster.Target().Leasenode()
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	began, live := time.Now(), map[string]bool{}
	for req := (lease.ListRequest{PageSize: lease.MaxPageSize}); ; {
		page, err := c.List(ctx, req)
		if err != nil {
			return err
		}
		for _, a := range page.Results {
			if a.Remaining > 0 {
				live[a.Record.Key] = true
			}
		}
		if req.PageToken = page.NextPageToken; req.PageToken == "" {
			break
		}
	}
	want := t.fleet.offered.Load()
	if int64(len(live)) != want {
		return fmt.Errorf("the list has %d live leases of %d", len(live), want)
	}
	t.note("listed all %s in %.1f s", count(want), time.Since(began).Seconds())
	return nil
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
	for resumed := time.Now(); time.Since(resumed) < limit && await(ctx, limit-time.Since(resumed), t.fleet.full); {
		took, fences := time.Since(resumed), t.fleet.fences.Load()
		if !await(ctx, stable, func() bool { return t.fleet.fences.Load() > fences }) {
			t.recovery = took.Seconds() / t.ttl.Seconds()
			t.note("all held again %.1f s later", took.Seconds())
			return ctx.Err()
		}
	}
	return fmt.Errorf("not recovered within %v", limit)
}
