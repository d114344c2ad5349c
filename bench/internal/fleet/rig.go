package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/bench/internal/sut"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

const (
	// connectTimeout is about twice as long as the clients of either system take to reconnect to a node.
	connectTimeout = 10 * time.Second
	// admitTimeout is how long the cluster may take to admit the fleet after its last replica has arrived.
	admitTimeout = 20 * time.Second
	// stopTimeout is the grace period of Kubernetes.
	stopTimeout = 30 * time.Second
	// restWindow is how long the nodes' CPU use is measured.
	restWindow = 3 * time.Second
)

// arrivalRate is how many replicas start each second. Their handshakes take about a quarter of a node's CPU.
func (c *Suite) arrivalRate() float64 { return 125 * cmp.Or(c.nodeCores, 1) }

// rig is a cluster with mutual TLS and a CPU limit, and a growing fleet of replicas.
type rig struct {
	*Suite
	search   *search
	dir      string
	cluster  *sut.Cluster
	idle     restingUsage // without replicas
	fleet    fleet        // only for its counters and the names of keys
	replicas []replica
	dialers  []*dialer // of each replica
}

// start starts the cluster. The caller must close r even if that fails.
func (r *rig) start(ctx context.Context) (err error) {
	r.fleet.prefix = "replica/"
	r.dir, err = os.MkdirTemp(r.Dir, r.search.timing.name+"."+r.search.system+"-")
	if err != nil {
		return err
	}
	home, err := sut.Home{Dir: r.dir}.WithTLS()
	if err != nil {
		return err
	}
	home.Cores = r.nodeCores
	home.EtcdElectionTimeout = r.search.timing.etcdElection
	if r.search.system == leasenode {
		r.cluster, err = sut.StartLeasenode(ctx, home, sut.Leasenode{Binary: r.Leasenode})
	} else {
		r.cluster, err = sut.StartEtcd(ctx, home)
	}
	if err != nil {
		return err
	}
	r.search.version = versionOf(r.cluster)
	r.idle, err = r.measureRest(ctx)
	return err
}

// Close stops the replicas and the cluster.
func (r *rig) Close() (err error) {
	var closing sync.WaitGroup
	for _, one := range r.replicas {
		closing.Go(func() { _ = one.Close() })
	}
	closing.Wait()
	if r.cluster != nil {
		err = r.cluster.Close()
	}
	if !r.Keep {
		err = errors.Join(err, os.RemoveAll(r.dir))
	}
	return err
}

// try grows the fleet to the given size, and takes it through the failures. It stops at the first fence.
func (r *rig) try(ctx context.Context, size int) step {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var meter lagMeter
	wg.Go(func() { meter.measureLoop(ctx) })
	wg.Go(func() {
		await(ctx, time.Hour, r.fenced)
		cancel()
	})

	s := step{replicas: size}
	began := time.Now()
	cpuBefore, _ := proc.OwnCPU() // cannot fail on Linux
	for _, phase := range []struct {
		name string
		run  func(context.Context, *step) error
	}{
		{"during the growth", r.grow},
		{"at rest", r.rest},
		{"after the leader was killed", r.killLeader},
		{"in the rolling restart", r.restartAll},
	} {
		err := phase.run(ctx, &s)
		if r.fenced() {
			err = errFenced
		}
		if err != nil {
			s.failure = fmt.Errorf("%w %s", err, phase.name)
			break
		}
		fmt.Fprintf(r.Progress, "%s.%s %3.0fs: %d replicas, no fence %s\n",
			r.search.timing.name, r.search.system, time.Since(began).Seconds(), size, phase.name)
	}
	cpu, _ := proc.OwnCPU()
	s.took = time.Since(began)
	s.loadCores = (cpu - cpuBefore).Seconds() / s.took.Seconds()
	s.lag = meter.take(r.search.timing)
	return s
}

var errFenced = errors.New("fenced")

func (r *rig) fenced() bool { return r.fleet.fences.Load() > 0 }

// grow starts replicas until the fleet has its size, and waits until all hold their keys.
func (r *rig) grow(ctx context.Context, s *step) error {
	var acquiring sync.WaitGroup
	defer acquiring.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r.fleet.offered.Store(int64(s.replicas))
	rejectionsBefore := r.fleet.rejections.Load()
	arrivals := time.NewTicker(time.Duration(float64(time.Second) / r.arrivalRate()))
	defer arrivals.Stop()
	for len(r.replicas) < s.replicas && ctx.Err() == nil {
		<-arrivals.C
		one, err := r.addReplica()
		if err != nil {
			return err
		}
		key := r.fleet.key(int64(len(r.replicas)))
		acquiring.Go(func() {
			for ctx.Err() == nil && one.acquire(ctx, key) != nil {
				wakeup.Sleep(ctx, time.Second)
			}
		})
	}

	if !await(ctx, admitTimeout, r.fleet.full) {
		return fmt.Errorf("not admitted, without a fence: only %s held their keys, after %s rejections",
			count(r.fleet.held.Load()), count(r.fleet.rejections.Load()-rejectionsBefore))
	}
	return r.settle(ctx)
}

// settle waits until every replica is connected to every node, and has then renewed. A client is free to connect
// to fewer nodes.
func (r *rig) settle(ctx context.Context) error {
	await(ctx, connectTimeout, func() bool {
		return !slices.ContainsFunc(r.dialers, func(d *dialer) bool { return d.connected() < nodes })
	})
	return r.awaitRenewals(ctx)
}

// awaitRenewals waits until every replica has had a renewal succeed that it sent after this call began.
func (r *rig) awaitRenewals(ctx context.Context) error {
	began := time.Now()
	t := r.search.timing
	renewed := await(ctx, t.ttl, func() bool {
		withoutRenewal := max(0, t.usable()-time.Since(began))
		return !slices.ContainsFunc(r.replicas, func(one replica) bool { return one.remaining() <= withoutRenewal })
	})
	if !renewed {
		return cmp.Or(ctx.Err(), errFenced)
	}
	return nil
}

// killLeader kills the leader, and starts it again when the replicas have got over that.
func (r *rig) killLeader(ctx context.Context, _ *step) error {
	leader, err := r.cluster.AwaitLeader(ctx)
	if err != nil {
		return err
	}
	if err := r.cluster.Kill(leader); err != nil {
		return err
	}
	if err := r.awaitRenewals(ctx); err != nil {
		return err
	}
	if err := r.restart(ctx, leader); err != nil {
		return err
	}
	return r.settle(ctx)
}

// restartAll restarts the nodes in turn. The leader goes last, so a node that has just restarted must take over.
func (r *rig) restartAll(ctx context.Context, _ *step) error {
	leader, err := r.cluster.AwaitLeader(ctx)
	if err != nil {
		return err
	}
	for i := range nodes {
		node := (leader + 1 + i) % nodes
		_ = r.cluster.Process(node).Stop(stopTimeout) // after the timeout, it kills the node, as Kubernetes does
		if err := r.restart(ctx, node); err != nil {
			return err
		}
	}
	return r.settle(ctx)
}

// restart starts a node that has exited, and waits until it serves.
func (r *rig) restart(ctx context.Context, node int) error {
	if err := r.cluster.Restart(node); err != nil {
		return err
	}
	if err := r.cluster.AwaitMember(ctx, node); err != nil {
		return fmt.Errorf("n%d did not serve again (%w)", node+1, err)
	}
	return nil
}

// restingUsage is what the nodes use between failures. The figures of a follower are the mean of both.
type restingUsage struct{ leaderCores, followerCores, followerMiB float64 }

// restingCost is what 1,000 replicas add to a follower, extrapolated from a fleet of the given size.
type restingCost struct {
	replicas   int
	cores, mib float64
}

// rest measures what the fleet costs the nodes.
func (r *rig) rest(ctx context.Context, s *step) error {
	used, err := r.measureRest(ctx)
	if err != nil {
		return err
	}
	s.leaderCores = used.leaderCores
	if r.search.rest == nil {
		thousands := float64(s.replicas) / 1000
		r.search.rest = &restingCost{
			replicas: s.replicas,
			cores:    (used.followerCores - r.idle.followerCores) / thousands,
			mib:      (used.followerMiB - r.idle.followerMiB) / thousands,
		}
	}
	return nil
}

func (r *rig) measureRest(ctx context.Context) (used restingUsage, err error) {
	leader, err := r.cluster.AwaitLeader(ctx)
	if err != nil {
		return used, err
	}
	pids := r.cluster.Pids()
	var before [nodes]time.Duration
	for i, pid := range pids {
		before[i], err = proc.CPUOf(pid)
		if err != nil {
			return used, err
		}
	}
	began := time.Now()
	wakeup.Sleep(ctx, r.scaled(restWindow))
	for i, pid := range pids {
		cpu, cpuErr := proc.CPUOf(pid)
		memory, memoryErr := proc.MemoryOf(pid)
		if err := errors.Join(cpuErr, memoryErr); err != nil {
			return used, err
		}
		cores := (cpu - before[i]).Seconds() / time.Since(began).Seconds()
		if i == leader {
			used.leaderCores = cores
		} else {
			used.followerCores += cores / (nodes - 1)
			used.followerMiB += float64(memory.Anonymous) / mib / (nodes - 1)
		}
	}
	return used, ctx.Err()
}
