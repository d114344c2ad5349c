// Package service tests a user's service from outside. It runs the replicas, appends unique values to
// keys and reads them through every replica, and injects faults while writes are in flight. The service
// reports nothing about itself: package check verifies the responses. Start with [Start] and [Service.Inject].
package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/cluster"
	"github.com/leasenode/leasenode/jepsen-like/internal/faultystore"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
	"github.com/leasenode/leasenode/lease"
)

const (
	replicaCount = 3
	// spareReplicas are added by [nemesis.Scale].
	spareReplicas = 2
	// thinkTime lets a replica serve a request before the harness takes its next step.
	thinkTime = 400 * time.Millisecond
	// busyKeyPause gives one key dozens of writes between two faults, so that a service also compacts.
	busyKeyPause = 200 * time.Millisecond
	// settleTime lets a service move keys to a replica that has joined or returned.
	settleTime = 5 * time.Second
	// raceTime is how long concurrent writes run before the first fault, which would be blamed for a race.
	raceTime = 3 * time.Second
	// maxCreatedKeys limits the keys that are created during the faults. They are spread over the run.
	maxCreatedKeys = 200
)

// ErrNotServed means that the service has not recovered from a fault in time.
var ErrNotServed = errors.New("the service did not serve a key in time")

// Config describes a service, and the run that tests it.
type Config struct {
	API
	Command   []string
	DataStore DataStore
	KeyCount  int
	// Pause is the mean delay between the requests for one key to one replica.
	Pause time.Duration
	// Dir is the run's directory, and BinaryDir is added to PATH.
	Dir, BinaryDir string
	// OwnPrefix begins the lease keys of the harness.
	OwnPrefix string
	Seed      uint64
	// Recovery limits the wait for a key, in addition to twice the time left on the leases.
	Recovery time.Duration
	Cluster  *cluster.Cluster
	Store    lease.Store
	Recorder *history.Recorder
	Now      func() time.Duration
}

// Service is a running service under load. It is not safe for concurrent use.
type Service struct {
	client
	ports                 *portblock.Block
	all, replicas, spares []*replica
	keys                  []*key
	random                *rand.Rand
	owners                map[string]bool // the recorded owner names
	remaining             time.Duration   // the longest that a lease has had left
	load                  context.Context
	stopLoad              context.CancelFunc
	requests              sync.WaitGroup
	readOnly              atomic.Bool

	creating     sync.WaitGroup
	stopCreating context.CancelFunc
	created      []*key // during the faults; createLoop owns it while it runs
}

type key struct {
	name  string
	lease atomic.Pointer[string]
}

// Start starts the replicas and the load. The caller must call [Service.Close], even after an error.
func Start(ctx context.Context, c Config) (s *Service, err error) {
	s = &Service{
		client: client{Config: &c, transport: httponce.NewTransport(nil), values: regexp.MustCompile(`chaos(\d{6})`)},
		random: rand.New(rand.NewPCG(c.Seed, 0)), owners: map[string]bool{},
	}
	s.load, s.stopLoad = context.WithCancel(ctx)
	s.ports, err = portblock.Claim()
	if err != nil {
		return s, err
	}
	for n := range replicaCount + spareReplicas {
		if _, err := s.newReplica(fmt.Sprint("h", n+1), c.Command); err != nil {
			return s, err
		}
	}
	s.replicas = slices.Clip(s.all[:replicaCount])
	s.spares = s.all[replicaCount:]
	initial := s.replicas
	if c.Adapter != "" {
		adapter, err := s.newReplica("adapter", strings.Fields(c.Adapter))
		if err != nil {
			return s, err
		}
		s.adapter, initial = adapter.listen, append(initial, adapter)
	}
	for err = each(ctx, initial, (*replica).start); err == nil && len(s.keys) < c.KeyCount; {
		err = s.addKey(ctx)
	}
	if err == nil {
		err = s.race(ctx)
	}
	creating, stop := context.WithCancel(s.load)
	s.stopCreating = stop
	s.creating.Go(func() { s.createLoop(creating) })
	for _, r := range slices.Concat(s.replicas, s.spares) {
		for _, k := range s.keys {
			random := rand.New(rand.NewPCG(s.random.Uint64(), 0))
			s.requests.Go(func() { s.requestLoop(r, k, random) })
		}
	}
	return s, cmp.Or(context.Cause(ctx), err)
}

// newKey returns a key whose name is new even to a database that outlives the run.
func newKey(number int) *key {
	k := &key{name: fmt.Sprintf("k%02dx%04x", number, rand.N(1<<16))}
	k.lease.Store(new(""))
	return k
}

// race writes to one key at a time through all replicas at once, and then reads the result.
func (s *Service) race(ctx context.Context) error {
	until := s.Now() + raceTime
	for n := 0; s.Now() < until && sleep(ctx, thinkTime/8); n++ {
		s.writeConcurrently(ctx, s.keys[n%len(s.keys)], slices.Repeat(s.replicas, 3))
	}
	return each(ctx, s.keys, func(k *key, ctx context.Context) error { return s.await(ctx, k, s.read) })
}

// writeConcurrently sends a write through each replica that is in rotation, and waits for them or the recovery time.
func (s *Service) writeConcurrently(ctx context.Context, k *key, replicas []*replica) {
	ctx, cancel := context.WithTimeout(ctx, s.Recovery)
	defer cancel()
	var writes sync.WaitGroup
	for _, to := range replicas {
		if to.inRotation.Load() {
			writes.Go(func() { s.append(ctx, to, k) })
		}
	}
	writes.Wait()
}

// createLoop creates keys during the faults, so that those also meet a key's first read and first writes.
func (s *Service) createLoop(ctx context.Context) {
	for n := 0; n < maxCreatedKeys && sleep(ctx, max(3*s.Pause, s.Now()/50)); n++ {
		k := newKey(s.KeyCount + n)
		s.created = append(s.created, k)
		s.creating.Go(func() {
			s.readUntilServed(ctx, k)
			s.writeConcurrently(ctx, k, s.replicas)
			s.readUntilServed(ctx, k)
		})
	}
}

func (s *Service) readUntilServed(ctx context.Context, k *key) {
	for ; ctx.Err() == nil; sleep(ctx, thinkTime) {
		to := s.replicas[rand.N(len(s.replicas))]
		if to.inRotation.Load() {
			read := s.read(ctx, to, k)
			if read.Outcome == history.OK {
				return
			}
		}
	}
}

// addKey makes the first write to a key, which shows its lease.
func (s *Service) addKey(ctx context.Context) error {
	k := newKey(len(s.keys))
	before := s.survey(ctx)
	s.keys = append(s.keys, k)
	if err := s.await(ctx, k, s.read); err != nil { // a service may remember that the key did not exist
		return fmt.Errorf("check --read, which must respond 2xx or 404 for a new key: %w", err)
	}
	if err := s.await(ctx, k, s.append); err != nil {
		return fmt.Errorf("check --append: %w", err)
	}
	after := s.survey(ctx)
	for name := range after {
		if _, old := before[name]; !old && len(after) == len(before)+1 || len(after) == 1 || strings.Contains(name, k.name) {
			k.lease.Store(&name)
		}
	}
	err := s.await(ctx, k, func(ctx context.Context, to *replica, k *key) history.Request {
		r := s.read(ctx, to, k)
		if len(r.Values) == 0 {
			r.Outcome, r.Error = history.Unknown, cmp.Or(r.Error, "the response is a 404, or lacks the appended value; does the service cache what it read before the write?")
		}
		return r
	})
	if err != nil {
		return fmt.Errorf("check --read: %w", err)
	}
	return nil
}

// survey returns the service's leases, with the replica that holds each, or nil if that is not evident.
func (s *Service) survey(ctx context.Context) map[string]*replica {
	ctx, cancel := context.WithTimeout(ctx, s.Recovery)
	defer cancel()
	// After a failure, faults are only aimed less well.
	page, _ := s.Store.List(ctx, lease.ListRequest{Selection: lease.HeldOnly, PageSize: lease.MaxPageSize})
	held := map[string]*replica{}
	for _, result := range page.Results {
		l := result.Record
		if strings.HasPrefix(l.Key, s.OwnPrefix) || strings.HasPrefix(l.Key, ondemand.MemberPrefix) {
			continue
		}
		held[l.Key], s.remaining = nil, max(s.remaining, result.Remaining)
		if i := slices.IndexFunc(s.all, func(r *replica) bool { return r.owns(l) }); i >= 0 {
			held[l.Key] = s.all[i]
			if !s.owners[l.Owner] {
				s.owners[l.Owner] = true
				s.all[i].record(history.OwnsAs, l.Owner)
			}
		}
	}
	return held
}

func (s *Service) requestLoop(to *replica, k *key, random *rand.Rand) {
	pause := s.Pause
	if k == s.keys[0] {
		pause = min(pause, busyKeyPause)
	}
	for sleep(s.load, time.Duration(random.Int64N(int64(2*pause)))) {
		switch {
		case !to.inRotation.Load():
		case random.IntN(2) == 0 || s.readOnly.Load():
			s.read(s.load, to, k)
		default:
			s.append(s.load, to, k)
		}
	}
}

type operation func(context.Context, *replica, *key) history.Request

// await returns when op has succeeded through any replica but the excluded ones. Attempts overlap,
// because one can hang on a former owner.
func (s *Service) await(ctx context.Context, k *key, op operation, excluded ...*replica) error {
	limit := (2*s.remaining + s.Recovery).Round(time.Second)
	waiting, cancel := context.WithTimeoutCause(ctx, limit, ErrNotServed)
	defer cancel()
	var failure atomic.Value
	failure.Store("no response")
	for n := max(0, slices.Index(s.keys, k)); waiting.Err() == nil; n++ {
		if to := s.replicas[n%len(s.replicas)]; !slices.Contains(excluded, to) {
			s.requests.Go(func() {
				if r := op(s.load, to, k); r.Outcome == history.OK {
					cancel()
				} else {
					failure.Store(r.Error)
				}
			})
			sleep(waiting, thinkTime)
		}
	}
	if errors.Is(context.Cause(waiting), ErrNotServed) {
		return fmt.Errorf("%w (%v; see --recovery): %s: %s", ErrNotServed, limit, k.name, failure.Load())
	}
	return ctx.Err()
}

// awaitServed returns when every key has been written, or read at the end of the run.
func (s *Service) awaitServed(ctx context.Context, excluded ...*replica) error {
	defer s.survey(ctx)
	keys, op := s.keys, s.append
	if s.readOnly.Load() {
		keys = slices.Concat(s.keys, s.created)
		op = s.read
	}
	return each(ctx, keys, func(k *key, ctx context.Context) error { return s.await(ctx, k, op, excluded...) })
}

// burst sends several writes per key, and returns when some are complete and most are in flight.
func (s *Service) burst(ctx context.Context, to *replica, keys []*key) {
	keys = slices.Repeat(keys, 6)
	done := make(chan struct{}, len(keys))
	for _, k := range keys {
		s.requests.Go(func() {
			s.append(s.load, to, k)
			done <- struct{}{}
		})
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	for range len(keys) / 6 {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
}

// freeze leaves the application suspended in the middle of a burst. It queues the writes and runs the
// application in short steps, because a fast one completes them before the harness can react. That
// is recorded apart from the next fault, whose wait it would inflate.
func (s *Service) freeze(ctx context.Context, victim *replica, keys []*key, next *history.Fault) {
	signal(victim.leaves, suspend)
	stepping, stop := context.WithCancel(ctx)
	s.requests.Go(func() {
		defer stop()
		s.burst(ctx, victim, keys)
	})
	for delay := thinkTime; sleep(stepping, delay); delay = thinkTime / 8 {
		signal(victim.leaves, resume)
		time.Sleep(time.Millisecond)
		signal(victim.leaves, suspend)
	}
	s.Recorder.AddFault(history.Fault{Kind: "slow-owner", Targets: next.Targets, From: next.From, Until: s.Now()})
	next.From = s.Now()
}

// victim returns the replica with the most leases, and the keys that it may own.
func (s *Service) victim(ctx context.Context) (*replica, []*key) {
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
	if keys := slices.DeleteFunc(slices.Clone(s.keys), func(k *key) bool { return held[*k.lease.Load()] != victim }); len(keys) > 0 {
		return victim, keys
	}
	return victim, s.keys
}

// Inject injects a fault of the group [nemesis.Owner], and returns when the service has recovered.
// The error is [ErrNotServed], that of ctx, or a failure to start a replica.
func (s *Service) Inject(ctx context.Context, kind nemesis.Kind) (err error) {
	if err := each(ctx, s.all, (*replica).revive); err != nil {
		return err
	}
	victim, keys := s.victim(ctx)
	fault := history.Fault{Kind: string(kind), Targets: []string{victim.name}, From: s.Now()}
	switch s.burst(ctx, victim, keys); kind {
	case nemesis.PauseOwner:
		err = s.pause(ctx, victim, keys, &fault)
	case nemesis.PartitionOwner:
		heal := s.Cluster.Partition(victim.route)
		sleep(ctx, s.remaining)
		err = s.readAfterTakeover(ctx, victim, keys)
		heal()
		sleep(ctx, time.Second)
	case nemesis.TerminateOwner:
		err = errors.Join(victim.stop(ctx), s.awaitServed(ctx, victim), victim.start(ctx))
	case nemesis.KillOwner: // a supervisor survives, and can release the keys
		s.freeze(ctx, victim, keys, &fault)
		signal(victim.leaves, (*os.Process).Kill)
		err = errors.Join(s.awaitServed(ctx, victim), victim.stop(ctx), victim.start(ctx))
	case nemesis.PartitionReplicas:
		s.isolate(ctx, victim)
	case nemesis.KillReplicas:
		fault.Targets, err = nil, errors.Join(each(ctx, s.replicas, (*replica).kill), each(ctx, s.replicas, (*replica).start))
	case nemesis.RollingRestart:
		fault.Targets = nil
		for _, r := range s.replicas {
			s.survey(ctx)
			s.burst(ctx, r, s.keys)
			err = errors.Join(err, r.stop(ctx), r.start(ctx))
		}
	case nemesis.Scale:
		fault.Targets, err = nil, each(ctx, s.spares, (*replica).start)
		sleep(ctx, settleTime)
		s.survey(ctx)
		s.burst(ctx, s.spares[0], s.keys)
		err = errors.Join(err, each(ctx, s.spares, (*replica).stop))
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

// recover waits for the service unless the fault has failed with err, and records the fault.
func (s *Service) recover(ctx context.Context, fault history.Fault, err error) error {
	if err == nil {
		err = s.awaitServed(ctx)
	}
	fault.Until = s.Now()
	s.Recorder.AddFault(fault)
	return err
}

// pause suspends the victim until a takeover.
func (s *Service) pause(ctx context.Context, victim *replica, keys []*key, fault *history.Fault) error {
	s.freeze(ctx, victim, keys, fault)
	signal(victim.tree, suspend)
	err := s.readAfterTakeover(ctx, victim, keys)
	return errors.Join(err, s.resumeAlone(ctx, victim, fault, func() {
		signal(victim.leaves, resume) // before a supervisor can kill them
		sleep(ctx, thinkTime)
		signal(victim.tree, resume)
	}))
}

// resumeAlone calls resumeVictim while the other replicas are down. Otherwise their next write would
// repair what the victim overwrites or deletes, before any replica loads that.
func (s *Service) resumeAlone(ctx context.Context, victim *replica, fault *history.Fault, resumeVictim func()) error {
	fault.Until = s.Now()
	s.Recorder.AddFault(*fault)
	fault.Kind, fault.From = "resume-owner", fault.Until // the following wait is not that of a takeover
	others := slices.DeleteFunc(slices.Clone(s.replicas), func(r *replica) bool { return r == victim })
	err := each(ctx, others, (*replica).stop)
	resumeVictim()
	return errors.Join(err, each(ctx, others, (*replica).start))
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
		victim.record(history.Untested, "partition-replicas had no effect, because no replica has connected to {advertise}")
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

// Finish restarts all replicas, so that the last read of each key comes from storage.
func (s *Service) Finish(ctx context.Context) error {
	s.stopCreating()
	s.creating.Wait()
	s.readOnly.Store(true)
	fault := history.Fault{Kind: "final-restart", From: s.Now()}
	return s.recover(ctx, fault, errors.Join(each(ctx, s.replicas, (*replica).stop), each(ctx, s.replicas, (*replica).start)))
}

// Close stops the load, and kills the replicas.
func (s *Service) Close() (err error) {
	s.stopLoad()
	s.creating.Wait()
	s.requests.Wait()
	s.transport.CloseIdleConnections()
	for _, r := range s.all {
		r.scan()
		err = errors.Join(err, r.kill(s.load))
		r.front.Close()
		if r.s3 != nil {
			r.s3.Close()
		}
	}
	if s.ports != nil {
		err = errors.Join(err, s.ports.Close())
	}
	return err
}

// sleep reports whether d has passed before ctx ended.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}
