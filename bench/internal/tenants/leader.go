package tenants

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/bench/internal/slow"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file is the leader phase. It checks that the clients of a service notice nothing when the cluster's leader
// is killed, is frozen, or has its disk hang. A [load] is those clients, with the history of their requests.

const (
	faultRounds = 3
	// faultDuration is over twice the proxy's default TTL. So a proxy cannot simply wait for the fault to end: it
	// keeps its leases only if another node takes over.
	faultDuration = 8 * time.Second
	// recoveryTime is the wait between faults. It exceeds the TTL, so that every lease is renewed in between.
	recoveryTime = 4 * time.Second
)

func (s *Suite) leaderPhase(ctx context.Context) error {
	h, err := openDiskHosts()
	if err != nil {
		return err
	}
	err = s.runTrial(ctx, h.hosts, func(t *trial, ctx context.Context) error {
		return leaderTrial{t, h.disks}.run(ctx)
	})
	return errors.Join(err, h.close())
}

// leaderTrial fails the cluster's leader under load.
type leaderTrial struct {
	*trial
	disks []*slow.Disk // by member
}

// leaderFault disables a member for faultDuration.
type leaderFault struct {
	name   string
	inject func(ctx context.Context, member int) error
}

// run injects each fault while clients send short requests, long requests and WebSocket messages.
func (t leaderTrial) run(ctx context.Context) error {
	loads, err := t.newLoads(ctx, short, long, webSockets)
	if err != nil {
		return err
	}
	faults := []leaderFault{{"killed", t.kill}, {"frozen", t.freeze}, {"disk hung", t.hangDisk}}
	err = underLoad(ctx, loads, func() error {
		// New tenants make the leader write, without which a hung disk would have no effect.
		for _, l := range loads {
			l.clients.Go(func() { l.newTenantLoop(ctx) })
		}
		for _, fault := range faults {
			if err := t.repeat(ctx, fault); err != nil {
				return fmt.Errorf("%s: %w", fault.name, err)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	for _, l := range loads {
		t.check(l)
	}
	return nil
}

// repeat injects a fault into successive leaders. A change of leader shows that it had an effect.
func (t leaderTrial) repeat(ctx context.Context, fault leaderFault) error {
	replaced := 0
	for range faultRounds {
		leader, err := t.cluster.AwaitLeader(ctx)
		if err != nil {
			return err
		}
		t.logf("%s: %s", t.cluster.Process(leader), fault.name)
		if err := fault.inject(ctx, leader); err != nil {
			return err
		}
		if err := t.cluster.AwaitReady(ctx); err != nil {
			return err
		}
		wakeup.Sleep(ctx, recoveryTime)
		successor, err := t.cluster.AwaitLeader(ctx)
		if err != nil {
			return err
		}
		if successor != leader {
			replaced++
		}
	}
	t.results.sanityCheck(fault.name+", leaders replaced", float64(replaced), atLeast(faultRounds))
	return nil
}

func (t leaderTrial) kill(ctx context.Context, member int) error {
	if err := t.cluster.Kill(member); err != nil {
		return err
	}
	wakeup.Sleep(ctx, faultDuration)
	return t.cluster.Restart(member)
}

func (t leaderTrial) freeze(ctx context.Context, member int) error {
	process := t.cluster.Process(member)
	if err := process.Signal(syscall.SIGSTOP); err != nil {
		return err
	}
	wakeup.Sleep(ctx, faultDuration)
	return process.Signal(syscall.SIGCONT)
}

func (t leaderTrial) hangDisk(ctx context.Context, member int) error {
	t.disks[member].Stall(time.Now().Add(faultDuration))
	wakeup.Sleep(ctx, faultDuration)
	return ctx.Err()
}

// check reports the targets of a load: for each kind of request, some have completed and none has failed.
func (t leaderTrial) check(l *load) {
	for _, k := range l.kinds {
		name := l.figure(string(k))
		requests := l.history.of(k)
		t.results.recordCompleted(name, requests)
		t.results.check(name+" failed", requests.count(outcome.failed), atMost(0))
	}
	t.results.record(l.figure("longest short request, seconds"), l.history.of(short).longestSeconds())
}
