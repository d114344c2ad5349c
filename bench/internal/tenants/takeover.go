package tenants

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file is the takeover phase. A trial fills three replicas with tenants, and makes one of them, the victim,
// fail. It then requests the victim's tenants through the other two, the survivors, and times the first success of
// each.
//
// An [owner] value is the application's response to a request: its process ID, the epoch and the number of rows.

const (
	perReplica     = 1000 // tenants
	callers        = 32   // concurrent requests
	takeoverRounds = 3
	// sessionJoinTime is enough for new leases to join their sessions.
	sessionJoinTime = 5 * time.Second

	// The name of a figure is a fault followed by a suffix.
	crashed     = "application killed"
	lost        = "host lost"
	firstServed = ", seconds until the first tenant is served"
	allServed   = ", seconds until all tenants are served"
)

// takeoverPhase measures how soon the tenants of a failed replica are served again.
func (s *Suite) takeoverPhase(ctx context.Context) error {
	for _, run := range slices.Repeat([]scenario{(*trial).crash, (*trial).loseHost}, takeoverRounds) {
		if err := s.runTrial(ctx, nil, run); err != nil {
			return err
		}
	}
	s.results.require(crashed+firstServed, atMost(0.3))
	s.results.require(crashed+allServed, atMost(1.5))
	s.results.require(lost+firstServed, below(5))
	s.results.require(lost+allServed, below(5))
	return nil
}

// crash kills the victim's application. Its proxy survives, and can release the leases.
func (t *trial) crash(ctx context.Context) error {
	v, err := t.newVictim(ctx)
	if err != nil {
		return err
	}
	return v.takeOver(ctx, crashed, v.killApplication)
}

// loseHost suspends all processes of the victim, as if its machine had vanished. Its leases have to expire.
func (t *trial) loseHost(ctx context.Context) error {
	v, err := t.newVictim(ctx)
	if err != nil {
		return err
	}
	// A request that is forwarded to the suspended replica gets no response, so give up early and retry.
	v.service.client.Timeout = 250 * time.Millisecond
	err = v.takeOver(ctx, lost, func() error { return v.signal(syscall.SIGSTOP) })
	_ = v.signal(syscall.SIGKILL) // fails for processes that have already exited with their parent
	return err
}

// victim is replica 0 of a service, before it fails.
type victim struct {
	service   *service
	processes []*os.Process // the proxy, and then its descendants
	appPID    int
	tenants   []int   // those that the victim owns
	owners    []owner // of all tenants of the service, indexed by tenant
}

// newVictim starts and fills a service, and checks that replica 0 has at least 90 % of its share of the tenants.
func (t *trial) newVictim(ctx context.Context) (*victim, error) {
	s, err := t.newService(withoutCallbacks)
	if err != nil {
		return nil, err
	}
	owners, err := s.fill(ctx)
	if err != nil {
		return nil, err
	}
	v := s.victim(owners)
	if len(v.tenants) < perReplica*9/10 {
		return nil, fmt.Errorf("the victim has %d tenants, want about %d", len(v.tenants), perReplica)
	}
	return v, nil
}

// victim describes replica 0. Its tenants are those that one of its processes has served.
func (s *service) victim(owners []owner) *victim {
	processes, _ := s.proxies[0].Tree()
	v := &victim{service: s, processes: processes, owners: owners}
	for tenant, o := range owners {
		if slices.ContainsFunc(processes, func(p *os.Process) bool { return p.Pid == o.pid }) {
			v.appPID = o.pid
			v.tenants = append(v.tenants, tenant)
		}
	}
	return v
}

// fill starts the replicas, creates the tenants by requesting each, and returns their owners.
func (s *service) fill(ctx context.Context) ([]owner, error) {
	if err := s.startReplicas(ctx); err != nil {
		return nil, err
	}
	owners := make([]owner, replicas*perReplica)
	read := func(i int) (err error) {
		owners[i], err = s.get(ctx, i%replicas, path(i))
		return err
	}
	if err := each(len(owners), read); err != nil {
		return nil, err
	}
	wakeup.Sleep(ctx, sessionJoinTime)
	err := each(len(owners), read) // again, because some tenants may have moved
	return owners, err
}

func (v *victim) killApplication() error { return syscall.Kill(v.appPID, syscall.SIGKILL) }

func (v *victim) signal(signal syscall.Signal) (err error) {
	for _, process := range v.processes {
		err = errors.Join(err, process.Signal(signal))
	}
	return err
}

// takeOver calls fault, and requests the victim's tenants until the survivors serve them.
func (v *victim) takeOver(ctx context.Context, name string, fault func() error) error {
	began := time.Now()
	if err := fault(); err != nil {
		return err
	}
	served := make([]time.Duration, len(v.tenants))
	var failed atomic.Int64
	err := each(len(v.tenants), func(i int) error {
		tenant := v.tenants[i]
		survivor := 1 + i%(replicas-1) // replicas 1 and 2 in turn
		for {
			o, err := v.service.get(ctx, survivor, path(tenant))
			if err == nil {
				served[i] = time.Since(began)
				return o.checkReplaces(v.owners[tenant])
			}
			if ctx.Err() != nil {
				return err
			}
			failed.Add(1)
			wakeup.Sleep(ctx, 10*time.Millisecond)
		}
	})
	if err != nil {
		return err
	}

	t := v.service.trial
	t.logf("%s: served after %v to %v", name, slices.Min(served), slices.Max(served))
	t.results.record(name+", tenants to take over", float64(len(v.tenants)))
	t.results.record(name+firstServed, slices.Min(served).Seconds())
	t.results.record(name+allServed, slices.Max(served).Seconds())
	t.results.record(name+", failed requests", float64(failed.Load()))
	return nil
}

// checkReplaces returns an error unless the tenant has really moved from old to o, with all its rows.
func (o owner) checkReplaces(old owner) error {
	if o.pid == old.pid || o.epoch <= old.epoch {
		return fmt.Errorf("a tenant of %+v is served by %+v, want another process and a higher epoch", old, o)
	}
	if o.rows != old.rows {
		return fmt.Errorf("a tenant has %d rows after it moved, want %d", o.rows, old.rows)
	}
	return nil
}

// each calls f concurrently for 0 to n-1, and returns the first error.
func each(n int, f func(int) error) error {
	var group errgroup.Group
	group.SetLimit(callers)
	for i := range n {
		group.Go(func() error { return f(i) })
	}
	return group.Wait()
}
