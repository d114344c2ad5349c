package service

import (
	"context"
	"errors"
	"os"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/faultystore"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
)

// Inject injects a fault of the group [nemesis.Owner], and returns when the service has recovered.
// The error is [ErrNotServed], that of ctx, or a failure to start a replica.
//
// A fault runs all its steps even if one fails, so that it always heals what it has broken.
func (s *Service) Inject(ctx context.Context, kind nemesis.Kind) (err error) {
	if err := each(ctx, s.all, (*replica).revive); err != nil {
		return err
	}
	victim, keys := s.chooseVictim(ctx)
	fault := history.Fault{Kind: string(kind), Targets: []string{victim.name}, From: s.Now()}
	s.burst(ctx, victim, keys)

	switch kind {
	case nemesis.PauseOwner:
		err = s.pause(ctx, victim, keys, &fault)
	case nemesis.PartitionOwner:
		err = s.partition(ctx, victim, keys)
	case nemesis.TerminateOwner:
		err = s.terminate(ctx, victim)
	case nemesis.KillOwner:
		err = s.killApplication(ctx, victim, keys, &fault)
	case nemesis.PartitionReplicas:
		s.isolate(ctx, victim)
	case nemesis.KillReplicas:
		fault.Targets = nil
		err = s.restartAll(ctx, (*replica).kill)
	case nemesis.RollingRestart:
		fault.Targets = nil
		err = s.rollingRestart(ctx)
	case nemesis.Scale:
		fault.Targets = nil
		err = s.scale(ctx)
	case nemesis.StoreSlow:
		err = s.slowStore(ctx, victim, keys, &fault)
	case nemesis.StoreFailing:
		err = s.failStore(ctx, victim, &fault)
	case nemesis.StoreUnmounted:
		err = s.disturbMounts(ctx, victim, faultystore.Mount.Detach)
	case nemesis.StoreLate:
		err = s.lateUploads(ctx, victim, keys, &fault)
	case nemesis.StoreLatePaused:
		err = s.lateUploadsWhilePaused(ctx, victim, keys, &fault)
	}
	return s.recover(ctx, fault, err)
}

// chooseVictim returns the replica with the most leases, and its keys. If none is known to be its
// own, it returns all keys.
func (s *Service) chooseVictim(ctx context.Context) (*replica, []*key) {
	held := s.survey(ctx)
	counts := map[*replica]int{}
	victim := s.replicas[s.random.IntN(len(s.replicas))]
	for name, r := range held {
		counts[r]++
		if slices.ContainsFunc(s.keys, func(k *key) bool { return *k.lease.Load() == name }) {
			counts[r] += maxCreatedKeys // a key under load outweighs all others
		}
		if slices.Contains(s.replicas, r) && counts[r] > counts[victim] {
			victim = r
		}
	}
	for _, r := range s.replicas {
		r.scan()
	}

	var owned []*key
	for _, k := range s.keys {
		if held[*k.lease.Load()] == victim {
			owned = append(owned, k)
		}
	}
	if len(owned) == 0 {
		return victim, s.keys
	}
	return victim, owned
}

// recover waits for the service unless the fault has failed with err, and records the fault.
func (s *Service) recover(ctx context.Context, fault history.Fault, err error) error {
	if err == nil {
		err = s.awaitServed(ctx)
	}
	fault.Until = s.Now()
	s.Recorder.AddFault(fault)
	return err
}

// partition disconnects the victim from the cluster until a takeover.
func (s *Service) partition(ctx context.Context, victim *replica, keys []*key) error {
	heal := s.Cluster.Partition(victim.route)
	sleep(ctx, s.remaining)
	err := s.readAfterTakeover(ctx, victim, keys)
	heal()
	sleep(ctx, time.Second)
	return err
}

// terminate shuts the victim down gracefully, and restarts it after a takeover.
func (s *Service) terminate(ctx context.Context, victim *replica) error {
	stopErr := victim.stop(ctx)
	takeoverErr := s.awaitServed(ctx, victim)
	startErr := victim.start(ctx)
	return errors.Join(stopErr, takeoverErr, startErr)
}

// killApplication kills the victim's application in the middle of its writes, and restarts the
// victim after a takeover. A supervisor survives the kill, and can release the keys.
func (s *Service) killApplication(ctx context.Context, victim *replica, keys []*key, fault *history.Fault) error {
	s.freeze(ctx, victim, keys, fault)
	signal(victim.leaves, (*os.Process).Kill)
	takeoverErr := s.awaitServed(ctx, victim)
	stopErr := victim.stop(ctx)
	startErr := victim.start(ctx)
	return errors.Join(takeoverErr, stopErr, startErr)
}

// restartAll calls stop for all replicas at the same time, and then starts them again.
func (s *Service) restartAll(ctx context.Context, stop func(*replica, context.Context) error) error {
	stopErr := each(ctx, s.replicas, stop)
	startErr := each(ctx, s.replicas, (*replica).start)
	return errors.Join(stopErr, startErr)
}

// rollingRestart restarts one replica at a time, each with writes in flight.
func (s *Service) rollingRestart(ctx context.Context) (err error) {
	for _, r := range s.replicas {
		s.survey(ctx)
		s.burst(ctx, r, s.keys)
		stopErr := r.stop(ctx)
		startErr := r.start(ctx)
		err = errors.Join(err, stopErr, startErr)
	}
	return err
}

// scale adds the spare replicas, lets keys move to them, and removes them with writes in flight.
func (s *Service) scale(ctx context.Context) error {
	startErr := each(ctx, s.spares, (*replica).start)
	sleep(ctx, settleTime)
	s.survey(ctx)
	s.burst(ctx, s.spares[0], s.keys)
	stopErr := each(ctx, s.spares, (*replica).stop)
	return errors.Join(startErr, stopErr)
}

// freeze leaves the application suspended in the middle of a burst. It queues the writes and runs the
// application in short steps, because a fast one completes them before the harness can react.
//
// The time that this takes is recorded as a fault of its own, and the next fault begins after it.
// Otherwise it would be added to the wait that the report shows for the next fault.
func (s *Service) freeze(ctx context.Context, victim *replica, keys []*key, next *history.Fault) {
	signal(victim.leaves, suspend)
	stepping, stop := context.WithCancel(ctx)
	s.requests.Go(func() {
		defer stop()
		s.burst(ctx, victim, keys)
	})

	sleep(stepping, thinkTime)
	for stepping.Err() == nil {
		signal(victim.leaves, resume)
		time.Sleep(time.Millisecond)
		signal(victim.leaves, suspend)
		sleep(stepping, stepPause)
	}

	s.Recorder.AddFault(history.Fault{Kind: "slow-owner", Targets: next.Targets, From: next.From, Until: s.Now()})
	next.From = s.Now()
}

// pause suspends the victim until a takeover.
func (s *Service) pause(ctx context.Context, victim *replica, keys []*key, fault *history.Fault) error {
	s.freeze(ctx, victim, keys, fault)
	signal(victim.tree, suspend)
	err := s.readAfterTakeover(ctx, victim, keys)
	resumeErr := s.resumeAlone(ctx, victim, fault, func() {
		signal(victim.leaves, resume) // before a supervisor can kill them
		sleep(ctx, thinkTime)
		signal(victim.tree, resume)
	})
	return errors.Join(err, resumeErr)
}

// resumeAlone calls resumeVictim while the other replicas are down. Otherwise their next write would
// repair what the victim overwrites or deletes, before any replica loads that.
func (s *Service) resumeAlone(ctx context.Context, victim *replica, fault *history.Fault, resumeVictim func()) error {
	// Record the rest as a separate fault, so that its wait does not count toward the takeover.
	fault.Until = s.Now()
	s.Recorder.AddFault(*fault)
	fault.Kind = "resume-owner"
	fault.From = fault.Until

	others := slices.DeleteFunc(slices.Clone(s.replicas), func(r *replica) bool { return r == victim })
	err := each(ctx, others, (*replica).stop)
	resumeVictim()
	startErr := each(ctx, others, (*replica).start)
	return errors.Join(err, startErr)
}

// readAfterTakeover waits until the other replicas have written to every key, and then reads from the former owner.
func (s *Service) readAfterTakeover(ctx context.Context, former *replica, keys []*key) error {
	err := s.awaitServed(ctx, former)
	for _, k := range keys {
		s.requests.Go(func() { s.read(s.load, former, k) })
	}
	sleep(ctx, thinkTime)
	return err
}

// isolate resets and then blocks the connections of other replicas. Clients and the cluster still reach the victim.
func (s *Service) isolate(ctx context.Context, victim *replica) {
	if !slices.ContainsFunc(s.all, func(r *replica) bool { return r.front.Used() }) {
		victim.record(history.Untested,
			"partition-replicas had no effect, because no replica has connected to {advertise}")
		return
	}
	victim.link.Set(faults.LinkState{ResetEvery: 10 * time.Millisecond, Delay: 2 * time.Millisecond})
	for _, r := range s.replicas {
		s.burst(ctx, r, s.keys)
	}
	victim.link.Set(faults.LinkState{Cut: true})
	sleep(ctx, settleTime)
	victim.link.Set(faults.LinkState{})
}
