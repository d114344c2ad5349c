package gray

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/bench/internal/client"
	"github.com/leasenode/leasenode/bench/internal/sut"
	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// This file runs one trial, inside its child process. It starts a cluster and the owners, which work for as long
// as they hold their leases. It then writes at a fixed rate, has the [testbed] inject the fault, and records what
// the writes and the owners notice.

const (
	ownerCount   = 20
	retryBackoff = 20 * time.Millisecond
	// stepTimeout limits each step before and after the measurement.
	stepTimeout = 30 * time.Second
	// baselineTime is how long latency is measured before the fault.
	baselineTime = time.Second
)

// trial is one fault on one new cluster.
type trial struct {
	Fault     fault
	System    string        // "etcd" or "leasenode"
	Leasenode string        // the path of the binary
	Dir       string        // for data and logs
	TTL       time.Duration // of the owners' leases
	Duration  time.Duration // how long to observe the fault
	Interval  time.Duration // between writes
}

// result is what a trial has measured. The child process prints it as JSON.
type result struct {
	Version string
	// Leader and Injected help to read the logs.
	Leader   string
	Injected time.Time
	// Stopped counts the owners that stopped at least once, Exits the nodes that exited by themselves.
	Stopped, Exits int
	// Elections is the increase of the term: at least the number of leader changes.
	Elections       uint64
	Sent, Succeeded int // writes during the fault
	// Baseline and Latency are the median latency before and during the fault.
	Baseline, Latency time.Duration
	// Gap is the longest time without a successful write.
	Gap time.Duration
	// Recovered is the time from the fault until latency is at most twice the baseline.
	Recovered time.Duration
	// OwnersBack is the time from the end of a stall until all owners work.
	OwnersBack time.Duration
}

// runner is a trial in progress.
type runner struct {
	trial
	testbed *testbed
	cluster *sut.Cluster
	log     *slog.Logger
	owners  owners
	owning  sync.WaitGroup
}

// run runs the trial in this process's network namespace, and calls ready just before the fault.
func (t trial) run(ctx context.Context, ready func()) (_ result, err error) {
	r := &runner{trial: t, owners: owners{stopped: map[string]bool{}}}
	r.testbed, err = openTestbed(t.Fault)
	if err != nil {
		return result{}, err
	}
	defer r.testbed.close()

	home := sut.Home{Dir: t.Dir, Hosts: r.testbed.hosts}
	if t.System == etcd {
		r.cluster, err = sut.StartEtcd(ctx, home)
	} else {
		r.cluster, err = sut.StartLeasenode(ctx, home, sut.Leasenode{Binary: t.Leasenode})
	}
	if err != nil {
		return result{}, err
	}
	defer func() { err = errors.Join(err, r.cluster.Close()) }()

	log, err := os.Create(filepath.Join(t.Dir, "owners.log"))
	if err != nil {
		return result{}, err
	}
	defer func() { _ = log.Close() }()
	r.log = slog.New(slog.NewTextHandler(log, nil))
	ctx, cancel := context.WithCancel(ctx)
	defer r.owning.Wait()
	defer cancel()

	if t.Fault.Kind == connectionsDropped && t.System != etcd {
		if err := r.rotateLeadership(ctx); err != nil {
			return result{}, fmt.Errorf("rotate leadership: %w", err)
		}
	}
	if err := r.startOwners(ctx); err != nil {
		return result{}, err
	}
	return r.measure(ctx, ready)
}

func (r *runner) dial(addrs []string) (session, error) {
	target := client.Target{Addrs: addrs, EtcdKeepalive: true}
	if r.System == etcd {
		c, err := target.Etcd()
		return etcdSession{Client: c, ttl: r.TTL}, err
	}
	c, err := target.Leasenode()
	return leasenodeSession{Client: c, ttl: r.TTL, log: r.log}, err
}

// rotateLeadership makes each node the leader once. Afterwards, every leasenode node has connections to all
// others, as etcd's members always do. So a fault that drops the existing connections hits both systems alike.
func (r *runner) rotateLeadership(ctx context.Context) error {
	c, err := r.cluster.Target().Leasenode()
	if err != nil {
		return err
	}
	for node := range nodeCount {
		err = errors.Join(err, retry(ctx, func(ctx context.Context) error {
			return c.ChangeMember(ctx, lease.MemberChange{Action: lease.MemberTransfer, ID: proccluster.NodeID(node)})
		}))
	}
	return errors.Join(err, c.Close())
}

// startOwners starts the owners, and waits until all of them work. An owner renews about every third of the TTL.
// The starts are spread over that time, so that the fault finds some owners just before a renewal and some just
// after.
func (r *runner) startOwners(ctx context.Context) error {
	for i := range ownerCount {
		s, err := r.dial(r.cluster.Addrs())
		if err != nil {
			return err
		}
		r.owning.Go(func() {
			defer func() { _ = s.Close() }()
			key := fmt.Sprint("owner-", i)
			err := s.own(ctx, key, func(lost <-chan struct{}) { r.owners.work(key, lost) })
			if ctx.Err() == nil {
				fmt.Fprintf(os.Stderr, "%s: %s gave up: %v\n", filepath.Base(r.Dir), key, err)
			}
		})
		wakeup.Sleep(ctx, r.TTL/3/ownerCount)
	}

	return retry(ctx, func(context.Context) error {
		if r.owners.allWorkingAfter(time.Now()) == never {
			return errors.New("not all owners acquired their leases")
		}
		return nil
	})
}

// measure writes at a fixed rate, injects the fault, and observes the cluster for the trial's duration.
func (r *runner) measure(ctx context.Context, ready func()) (result, error) {
	writer, err := r.dial(r.cluster.Addrs())
	if err != nil {
		return result{}, err
	}
	defer func() { _ = writer.Close() }()
	if err := retry(ctx, func(ctx context.Context) error { return writer.write(ctx, "warm-up") }); err != nil {
		return result{}, fmt.Errorf("write before the fault: %w", err)
	}

	var all writes
	var writing sync.WaitGroup
	stop := make(chan struct{})
	writing.Go(func() { all = r.writeUntil(ctx, writer, stop) })
	stopWrites := sync.OnceFunc(func() {
		close(stop)
		writing.Wait()
	})
	defer stopWrites()

	wakeup.Sleep(ctx, baselineTime)
	leader, termBefore, err := r.leadership(ctx)
	if err != nil {
		return result{}, err
	}

	ready()
	injected := time.Now()
	if err := r.testbed.inject(ctx, r.cluster, leader); err != nil {
		return result{}, err
	}
	// The trial's duration counts from the end of a stall of all disks. For other faults, it counts from now.
	stallEnd := time.Now()
	if r.Fault.Kind == stallAll {
		stallEnd = injected.Add(r.Fault.Delay)
	}

	observed := span{injected, stallEnd.Add(r.Duration)}
	if !wakeup.Sleep(ctx, time.Until(observed.to)) {
		return result{}, ctx.Err()
	}
	stopWrites()

	res := all.result(observed)
	res.Version = r.cluster.Name() + " " + strings.TrimPrefix(r.cluster.Version(), r.cluster.Name()+" ")
	res.Leader = proccluster.NodeID(leader)
	res.Stopped = r.owners.everStopped()
	res.OwnersBack = r.owners.allWorkingAfter(stallEnd)
	if err := r.testbed.heal(); err != nil {
		return result{}, err
	}

	survivors, exits := r.survivors(leader)
	termAfter, err := r.term(ctx, survivors)
	if err != nil {
		return result{}, fmt.Errorf("%d nodes exited and %d owners stopped: %w", exits, res.Stopped, err)
	}
	res.Exits = exits
	res.Elections = termAfter - termBefore
	return res, nil
}

// result returns the figures that follow from the writes.
func (ws writes) result(observed span) result {
	during := ws.sentIn(observed)
	baseline := ws.sentIn(span{to: observed.from}).succeeded().median()
	return result{
		Injected:  observed.from,
		Sent:      len(during),
		Succeeded: len(during.succeeded()),
		Baseline:  baseline,
		Latency:   during.median(),
		Gap:       ws.longestGap(observed),
		Recovered: during.recovery(observed, 2*baseline),
	}
}

// survivors returns the addresses of the nodes that can respond, and how many exited by themselves.
func (r *runner) survivors(leader int) (addrs []string, exits int) {
	for node, addr := range r.cluster.Addrs() {
		killedByFault := node == leader && (r.Fault.Kind == leaderKilled || r.Fault.Kind == leaderOff)
		disabledByFault := node == leader && r.Fault.spec().failover
		switch {
		case killedByFault: // neither a survivor nor an exit
		case !r.cluster.Process(node).Running():
			exits++
		case !disabledByFault:
			addrs = append(addrs, addr)
		}
	}
	return addrs, exits
}

// leadership waits for a leader, and returns its index and the Raft term.
func (r *runner) leadership(ctx context.Context) (leader int, term uint64, err error) {
	err = retry(ctx, func(ctx context.Context) error {
		term, err = r.term(ctx, r.cluster.Addrs())
		if err == nil {
			leader, err = r.cluster.Leader(ctx)
		}
		return err
	})
	return leader, term, err
}

func (r *runner) term(ctx context.Context, addrs []string) (term uint64, err error) {
	s, err := r.dial(addrs)
	if err != nil {
		return 0, err
	}
	defer func() { _ = s.Close() }()
	err = retry(ctx, func(ctx context.Context) error {
		term, err = s.term(ctx)
		if err != nil {
			return fmt.Errorf("read the term: %w", err)
		}
		return nil
	})
	return term, err
}

// retry calls attempt until it succeeds. After stepTimeout, it returns the last error.
func retry(ctx context.Context, attempt func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	for {
		err := attempt(ctx)
		if err == nil {
			return nil
		}
		if !wakeup.Sleep(ctx, retryBackoff) {
			return err
		}
	}
}
