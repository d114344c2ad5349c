// Package service tests a user's service from outside. It runs the replicas, appends unique values to
// keys and reads them through every replica, and injects faults while writes are in flight. The service
// reports nothing about itself: package check verifies the responses. Start with [Start] and [Service.Inject].
//
// A key is the service's own unit of data, such as a tenant, and is protected by a lease whose name
// the harness has to discover. The other terms are:
//
//   - The victim is the replica that a fault is aimed at. In a takeover, other replicas acquire its keys.
//   - A replica is a tree of processes: the application, and usually a supervisor such as leasenode proxy.
//   - The load is the background clients. A burst is a batch of extra writes, sent just before a fault so that
//     the fault interrupts some of them.
//   - The adapter is an optional program of the user's that translates the harness's HTTP requests, for a
//     service with another protocol.
package service

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/jepsen-like/internal/cluster"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

const (
	replicaCount = 3
	// spareReplicas are added by [nemesis.Scale].
	spareReplicas = 2
	// thinkTime lets a replica serve a request before the harness takes its next step.
	thinkTime = 400 * time.Millisecond
	// stepPause separates steps that repeat quickly.
	stepPause = thinkTime / 8
	// Before any fault, the harness looks for races: it writes to one key through all replicas at once.
	// raceWrites is how many writes each replica receives in one such round.
	raceWrites = 3
	// A burst sends burstWrites writes per key, and waits at most burstTimeout for the first of them.
	burstWrites  = 6
	burstTimeout = 2 * time.Second
	// busyKeyPause limits the pause for the first key. That key gets dozens of writes between two faults, so
	// that a service that compacts its data after many writes does so during the test.
	busyKeyPause = 200 * time.Millisecond
	// settleTime lets a service move keys to a replica that has joined or returned.
	settleTime = 5 * time.Second
	// raceTime is how long the harness looks for races. If they showed only later, a fault would get the blame.
	raceTime = 3 * time.Second
	// maxCreatedKeys limits the keys that are created during the faults. They are spread over the run.
	maxCreatedKeys = 200
)

// ErrNotServed means that the service has not recovered from a fault in time.
var ErrNotServed = errors.New("the service did not serve a key in time")

// Config describes a service, and the run that tests it.
type Config struct {
	API
	Command   []string  // starts one replica
	DataStore DataStore // where the service stores its data
	KeyCount  int       // how many keys are under load
	// Pause is the mean delay between the requests for one key to one replica.
	Pause time.Duration
	// Dir is the run's directory, and BinaryDir is added to PATH.
	Dir, BinaryDir string
	// OwnPrefix begins the keys of the harness's own leases, which must not be mistaken for the service's.
	OwnPrefix string
	Seed      uint64
	// After a fault, each key must be served again within twice the TTL plus Recovery.
	Recovery time.Duration
	Cluster  *cluster.Cluster
	Store    lease.Store // a client of the cluster, to list the leases
	Recorder *history.Recorder
	Now      func() time.Duration // the time since the run began
}

// Service is a running service under load. It is not safe for concurrent use.
type Service struct {
	client
	ports  *portblock.Block
	random *rand.Rand

	replicas []*replica // run all the time, except during a fault
	spares   []*replica // run only during [nemesis.Scale]
	all      []*replica // replicas, spares and the adapter

	keys     []*key          // are under load for the whole run
	owners   map[string]bool // the owner names that the history already maps to a replica
	leaseTTL time.Duration   // an estimate: the most time that was ever seen left on a lease

	loadCtx  context.Context // the lifetime of the clients
	stopLoad context.CancelFunc
	requests sync.WaitGroup
	readOnly atomic.Bool // set at the end of the run, when clients stop writing
	creator  keyCreator
}

// key is a key of the service.
type key struct {
	name  string
	lease atomic.Pointer[string] // the key of the lease that protects it, or "" if that is unknown
}

// Start starts the replicas and the load. The caller must call [Service.Close], even after an error.
func Start(ctx context.Context, c Config) (*Service, error) {
	s := &Service{
		client: client{
			Config:       &c,
			transport:    httponce.NewTransport(nil),
			valuePattern: regexp.MustCompile(history.ValuePattern),
		},
		random: rand.New(rand.NewPCG(c.Seed, 0)),
		owners: map[string]bool{},
	}
	s.loadCtx, s.stopLoad = context.WithCancel(ctx)
	initial, err := s.createReplicas()
	if err != nil {
		return s, err
	}

	err = s.warmUp(ctx, initial)
	s.startLoad()
	if cause := context.Cause(ctx); cause != nil {
		return s, cause
	}
	return s, err
}

// createReplicas prepares the replicas, the spares and the adapter. It returns those that run from the start.
func (s *Service) createReplicas() (initial []*replica, err error) {
	s.ports, err = portblock.Claim()
	if err != nil {
		return nil, err
	}
	for n := range replicaCount + spareReplicas {
		if _, err := s.newReplica(fmt.Sprint("h", n+1), s.Command); err != nil {
			return nil, err
		}
	}

	s.replicas = slices.Clip(s.all[:replicaCount]) // so that the append below cannot overwrite a spare
	s.spares = s.all[replicaCount:]
	if s.Adapter == "" {
		return s.replicas, nil
	}

	adapter, err := s.newReplica("adapter", strings.Fields(s.Adapter))
	if err != nil {
		return nil, err
	}
	s.adapter = adapter.listen
	return append(s.replicas, adapter), nil
}

// warmUp starts the initial replicas, creates the keys, and tests concurrent writes without any fault.
func (s *Service) warmUp(ctx context.Context, initial []*replica) error {
	if err := inParallel(ctx, initial, (*replica).start); err != nil {
		return err
	}
	for len(s.keys) < s.KeyCount {
		if err := s.addKey(ctx); err != nil {
			return err
		}
	}
	return s.race(ctx)
}

// Finish restarts all replicas, so that the last read of each key comes from storage.
func (s *Service) Finish(ctx context.Context) error {
	created := s.creator.stop()
	s.readOnly.Store(true)
	timeline := s.beginFault("final-restart")
	defer timeline.end()
	if err := s.restartAll(ctx, (*replica).stop); err != nil {
		return err
	}
	err := s.awaitReadable(ctx, slices.Concat(s.keys, created))
	s.surveyLeases(ctx) // note the new owners
	return err
}

// Close stops the load, and kills the replicas.
func (s *Service) Close() (err error) {
	s.stopLoad()
	s.creator.stop()
	s.requests.Wait()
	s.transport.CloseIdleConnections()
	for _, r := range s.all {
		r.scanProcesses()
		err = errors.Join(err, r.kill(s.loadCtx))
		r.peerProxy.Close()
		if r.s3 != nil {
			r.s3.Close()
		}
	}
	if s.ports != nil {
		err = errors.Join(err, s.ports.Close())
	}
	return err
}

// sleep waits until d has passed or ctx is done.
func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
