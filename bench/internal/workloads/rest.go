package workloads

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/leasenode/leasenode/bench/internal/client"
	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/bench/internal/report"
	"github.com/leasenode/leasenode/bench/internal/sut"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// idleLocks is how many locks are held at rest.
const idleLocks = 20

var restSection = report.Section{
	Title: fmt.Sprintf("%d idle locks", idleLocks),
	Text: fmt.Sprintf("Each lock has a client of its own, and a TTL of %v. It is a holder's lease, etcd's concurrency.Mutex, or an\n"+
		"ephemeral node. leasenode stores each renewal, and the others keep theirs in memory. The writes are extrapolated\n"+
		"from all rounds together, so they omit what happens more rarely, such as a snapshot.", client.LockTTL),
}

// RestPlan sets the length of [Rest].
type RestPlan struct {
	// Spread is the time over which the locks are taken. Locks that are taken together are renewed together, which
	// costs less than the locks of independent processes do.
	Spread time.Duration
	// Fleets are the sizes for [RestFleets], and FleetSpread is their Spread.
	Fleets      []int
	FleetSpread time.Duration
	// Settle is the time between the last lock and the first round.
	Settle time.Duration
	Rounds int
	// Window is the length of a round.
	Window time.Duration
}

// resting is a system that holds idle locks.
type resting struct {
	name    report.System
	cluster *sut.Cluster // nil if it is not installed
	lock    func(context.Context, client.Target) (client.Lock, error)

	rounds []restRound
	err    error
}

// restRound is the leader's usage in one round.
type restRound struct {
	proc.Usage
	length time.Duration
}

// Rest measures what the leaders use while clients only hold locks. Idle systems do not compete, so all are measured
// at the same time. No goroutine outlives it.
func Rest(ctx context.Context, clusters Clusters, p RestPlan) Results {
	systems := []*resting{
		{name: report.Etcd, cluster: clusters.Etcd, lock: client.LockEtcd},
		{name: report.ZooKeeper, cluster: clusters.ZooKeeper, lock: client.LockZooKeeper},
		{name: report.Leasenode, cluster: clusters.Leasenode, lock: client.LockLeasenode},
	}
	var running sync.WaitGroup
	for _, s := range systems {
		if s.cluster != nil {
			running.Go(func() { s.err = s.run(ctx, p) })
		}
	}
	running.Wait()

	var results Results
	cpu, written, notes := map[report.System][]float64{}, map[report.System][]float64{}, map[report.System]string{}
	for _, s := range systems {
		switch {
		case s.cluster == nil:
			notes[s.name] = NotInstalled
		case s.err != nil:
			notes[s.name] = "failed"
			results.Faults = append(results.Faults, fmt.Sprintf("at rest, %s: %v", s.name, s.err))
		default:
			cpu[s.name], written[s.name] = s.cpuShares(), []float64{s.gigabytesPerDay()}
		}
	}
	results.Rest = []report.Row{
		{Section: restSection, Work: "leader CPU", Unit: report.MillisecondsPerSecond, Figures: cpu, Notes: notes},
		{Section: restSection, Work: "written by the leader", Unit: report.GigabytesPerDay, Figures: written, Notes: notes},
	}
	return results
}

func (s *resting) run(ctx context.Context, p RestPlan) error {
	return holdLocks(ctx, s.lock, s.cluster.Target(), idleLocks, p.Spread, func() error { return s.measure(ctx, p) })
}

// holdLocks takes locks over the time spread, calls measure, and checks that the locks were held throughout.
func holdLocks(ctx context.Context, take func(context.Context, client.Target) (client.Lock, error), target client.Target,
	count int, spread time.Duration, measure func() error,
) (err error) {
	var locks []client.Lock
	defer func() {
		for _, lock := range locks {
			err = errors.Join(err, lock.Close())
		}
	}()
	began := time.Now()
	for i := range time.Duration(count) {
		if !wakeup.Sleep(ctx, time.Until(began.Add(spread*i/time.Duration(count)))) {
			return context.Cause(ctx)
		}
		lock, err := take(ctx, target)
		if err != nil {
			return fmt.Errorf("take a lock: %w", err)
		}
		locks = append(locks, lock)
	}

	if err := measure(); err != nil {
		return err
	}
	for _, lock := range locks {
		if err := lock.Check(ctx); err != nil {
			return fmt.Errorf("check a lock: %w", err)
		}
	}
	return nil
}

// measure records the rounds. It looks for the leader only before and after them, because that costs the members CPU time.
func (s *resting) measure(ctx context.Context, p RestPlan) error {
	leader, err := s.cluster.AwaitLeader(ctx)
	if err != nil {
		return err
	}
	if !wakeup.Sleep(ctx, p.Settle) {
		return context.Cause(ctx)
	}
	pid := s.cluster.Pids()[leader]
	for range p.Rounds {
		began := time.Now()
		before, beforeErr := preciseUsage(pid)
		if !wakeup.Sleep(ctx, p.Window) {
			return context.Cause(ctx)
		}
		after, afterErr := preciseUsage(pid)
		if err := errors.Join(beforeErr, afterErr); err != nil {
			return err
		}
		s.rounds = append(s.rounds, restRound{after.Minus(before), time.Since(began)})
	}
	return checkLeader(ctx, s.cluster, leader)
}

func checkLeader(ctx context.Context, cluster *sut.Cluster, leader int) error {
	last, err := cluster.AwaitLeader(ctx)
	if err == nil && last != leader {
		return errors.New("the leader changed")
	}
	return err
}

// preciseUsage is [proc.UsageOf] without its steps of 10 ms, of which an idle process uses only a few in a round.
func preciseUsage(pid int) (proc.Usage, error) {
	usage, err := proc.UsageOf(pid)
	if err != nil {
		return usage, err
	}
	usage.CPU, err = proc.CPUOf(pid)
	return usage, err
}

// cpuShares returns the milliseconds of CPU time per second, for each round.
func (s *resting) cpuShares() (shares []float64) {
	for _, r := range s.rounds {
		shares = append(shares, milliseconds(r.CPU)/r.length.Seconds())
	}
	return shares
}

func (s *resting) gigabytesPerDay() float64 {
	var written int64
	var length time.Duration
	for _, r := range s.rounds {
		written += r.Written
		length += r.length
	}
	return float64(written) / 1e9 / (length.Hours() / 24)
}
