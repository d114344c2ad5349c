package service

import (
	"context"
	"errors"
	"os"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/faultystore"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
)

// This file has the faults that affect replicas. Most follow one pattern: interrupt one replica, the victim, in the
// middle of its writes, wait for a takeover, in which other replicas serve its keys, and bring it back.
//
// A replica consists of the application (appProcesses), and usually a supervisor such as leasenode proxy, which holds
// the leases. The faults share these helpers:
//
//	s.burst          sends many writes to a replica, and returns while most are still in flight
//	s.surveyLeases   notes the current owners, for the report
//	timeline         records the fault for the report, and the time before and after it under separate labels

// settleTime lets a service move keys to a replica that has joined or returned.
const settleTime = 5 * time.Second

// Inject injects a fault of the group [nemesis.Owner], and returns when the service has recovered.
// The error is [ErrNotServed], that of ctx, or a failure to start a replica.
//
// A fault runs all its steps even if one fails, so that it always heals what it has broken.
func (s *Service) Inject(ctx context.Context, kind nemesis.Kind) (err error) {
	// Restart any replica that has exited since the last fault.
	if err := inParallel(ctx, s.all, (*replica).revive); err != nil {
		return err
	}
	victim, keys := s.chooseVictim(ctx)
	// The fault may send signals, so update the lists of processes.
	for _, r := range s.replicas {
		r.scanProcesses()
	}

	timeline := s.beginFault(string(kind), victim.name)
	defer timeline.end()
	s.burst(ctx, victim, keys) // writes for the fault to interrupt

	switch kind {
	case nemesis.PauseOwner:
		err = s.pauseUntilTakeover(ctx, victim, keys, timeline)
	case nemesis.PartitionOwner:
		err = s.partitionFromCluster(ctx, victim, keys)
	case nemesis.TerminateOwner:
		err = s.terminate(ctx, victim)
	case nemesis.KillOwner:
		err = s.killApplication(ctx, victim, keys, timeline)
	case nemesis.PartitionReplicas:
		s.isolateFromReplicas(ctx, victim)
	case nemesis.KillReplicas:
		timeline.targetAllReplicas()
		err = s.restartAll(ctx, (*replica).kill)
	case nemesis.RollingRestart:
		timeline.targetAllReplicas()
		err = s.rollingRestart(ctx)
	case nemesis.Scale:
		timeline.targetAllReplicas()
		err = s.scale(ctx)
	case nemesis.StoreSlow:
		err = s.slowStore(ctx, victim, keys, timeline)
	case nemesis.StoreFailing:
		err = s.failStore(ctx, victim, timeline)
	case nemesis.StoreUnmounted:
		err = s.disturbMounts(ctx, victim, faultystore.Mount.Detach)
	case nemesis.StoreLate:
		err = s.lateUploads(ctx, victim, keys, timeline)
	case nemesis.StoreLatePaused:
		err = s.lateUploadsWhilePaused(ctx, victim, keys, timeline)
	case nemesis.LoseCluster:
		s.loseCluster(ctx, victim)
	case nemesis.LosePeer:
		s.losePeer(ctx, victim)
	case nemesis.LoseStore:
		err = s.loseStore(ctx, victim, timeline)
	}
	if err != nil {
		return err
	}
	return s.awaitWritable(ctx)
}

// partitionFromCluster disconnects the victim from the cluster until a takeover.
func (s *Service) partitionFromCluster(ctx context.Context, victim *replica, keys []*key) error {
	heal := s.Cluster.Partition(victim.route)
	wakeup.Sleep(ctx, s.leaseTTL) // its leases expire
	err := s.readAfterTakeover(ctx, victim, keys)
	heal()
	wakeup.Sleep(ctx, time.Second) // let it run while it is connected again
	return err
}

// terminate shuts the victim down gracefully, and restarts it after a takeover.
func (s *Service) terminate(ctx context.Context, victim *replica) error {
	stopErr := victim.stop(ctx)
	takeoverErr := s.awaitTakeover(ctx, victim)
	startErr := victim.start(ctx)
	return errors.Join(stopErr, takeoverErr, startErr)
}

// killApplication kills the victim's application in the middle of its writes, and restarts the
// victim after a takeover. A supervisor survives the kill, and can release the keys.
func (s *Service) killApplication(ctx context.Context, victim *replica, keys []*key, timeline *faultTimeline) error {
	s.suspendMidBurst(ctx, victim, keys)
	timeline.endPreparation("slow-owner")
	signal(victim.appProcesses, (*os.Process).Kill)
	takeoverErr := s.awaitTakeover(ctx, victim)
	stopErr := victim.stop(ctx)
	startErr := victim.start(ctx)
	return errors.Join(takeoverErr, stopErr, startErr)
}

// restartAll calls stop for all replicas at the same time, and then starts them again.
func (s *Service) restartAll(ctx context.Context, stop func(*replica, context.Context) error) error {
	stopErr := inParallel(ctx, s.replicas, stop)
	startErr := inParallel(ctx, s.replicas, (*replica).start)
	return errors.Join(stopErr, startErr)
}

// rollingRestart restarts one replica at a time, each with writes in flight.
func (s *Service) rollingRestart(ctx context.Context) (err error) {
	for _, r := range s.replicas {
		s.surveyLeases(ctx)
		s.burst(ctx, r, s.keys)
		stopErr := r.stop(ctx)
		startErr := r.start(ctx)
		err = errors.Join(err, stopErr, startErr)
	}
	return err
}

// scale adds the spare replicas, lets keys move to them, and removes them with writes in flight.
func (s *Service) scale(ctx context.Context) error {
	startErr := inParallel(ctx, s.spares, (*replica).start)
	wakeup.Sleep(ctx, settleTime)
	s.surveyLeases(ctx)
	s.burst(ctx, s.spares[0], s.keys)
	stopErr := inParallel(ctx, s.spares, (*replica).stop)
	return errors.Join(startErr, stopErr)
}

// suspendMidBurst leaves the victim's application suspended in the middle of a burst.
//
// A fast application would complete the whole burst before a signal could reach it. So it is suspended
// first, while the writes queue up. It then runs for a millisecond at a time, until the first writes have
// completed.
func (s *Service) suspendMidBurst(ctx context.Context, victim *replica, keys []*key) {
	signal(victim.appProcesses, suspend)
	stepping, stop := context.WithCancel(ctx)
	s.requests.Go(func() {
		defer stop() // ends the loop below
		s.burst(ctx, victim, keys)
	})

	wakeup.Sleep(stepping, thinkTime)
	for stepping.Err() == nil {
		signal(victim.appProcesses, resume)
		time.Sleep(time.Millisecond)
		signal(victim.appProcesses, suspend)
		wakeup.Sleep(stepping, stepPause)
	}
}

// pauseUntilTakeover suspends the victim until a takeover.
func (s *Service) pauseUntilTakeover(ctx context.Context, victim *replica, keys []*key, timeline *faultTimeline) error {
	s.suspendMidBurst(ctx, victim, keys)
	timeline.endPreparation("slow-owner")
	signal(victim.allProcesses, suspend)
	err := s.readAfterTakeover(ctx, victim, keys)

	timeline.beginAftermath("resume-owner")
	successors, stopErr := s.stopSuccessors(ctx, victim)
	// The supervisor would notice that the leases have expired, and kill the application. So resume the
	// application first, and give it time to make its late writes.
	signal(victim.appProcesses, resume)
	wakeup.Sleep(ctx, thinkTime)
	signal(victim.allProcesses, resume)
	startErr := inParallel(ctx, successors, (*replica).start)
	return errors.Join(err, stopErr, startErr)
}

// stopSuccessors stops all replicas but the victim, and returns them. Start them again once the victim has resumed.
//
// If the service does not reject writes with old epochs, the victim overwrites stored data when it resumes. A replica
// that has taken over its keys could hide that damage, by saving its own copy again. After a restart, that replica must
// load what is stored, which exposes the damage.
func (s *Service) stopSuccessors(ctx context.Context, victim *replica) ([]*replica, error) {
	successors := slices.DeleteFunc(slices.Clone(s.replicas), func(r *replica) bool { return r == victim })
	return successors, inParallel(ctx, successors, (*replica).stop)
}

// readAfterTakeover waits until the other replicas have written to every key. It then sends reads to the former
// owner, which must not answer them from its outdated copy.
func (s *Service) readAfterTakeover(ctx context.Context, former *replica, keys []*key) error {
	err := s.awaitTakeover(ctx, former)
	for _, k := range keys {
		s.requests.Go(func() { s.read(s.loadCtx, former, k) })
	}
	wakeup.Sleep(ctx, thinkTime)
	return err
}

// isolateFromReplicas resets and then blocks the connections from other replicas to the victim. Clients and the cluster
// still reach the victim.
//
// Replicas reach each other through peerProxy, a TCP proxy whose faults are set on peerLink. The service gets that
// proxy's address through the placeholder {advertise}. If it never uses the address, there is nothing to cut.
func (s *Service) isolateFromReplicas(ctx context.Context, victim *replica) {
	if !slices.ContainsFunc(s.all, func(r *replica) bool { return r.peerProxy.Used() }) {
		victim.record(history.Untested,
			"partition-replicas had no effect, because no replica has connected to {advertise}")
		return
	}
	victim.peerLink.Set(faults.LinkState{ResetEvery: 10 * time.Millisecond, Delay: 2 * time.Millisecond})
	for _, r := range s.replicas {
		s.burst(ctx, r, s.keys)
	}
	victim.peerLink.Set(faults.LinkState{Cut: true})
	wakeup.Sleep(ctx, settleTime)
	victim.peerLink.Set(faults.LinkState{})
}
