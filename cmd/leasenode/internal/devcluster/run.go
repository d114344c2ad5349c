package devcluster

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/lease"
)

// Config is what [Run] runs, and how it reaches the cluster and the user.
type Config struct {
	Plan Plan
	// StartTimeout is how long the nodes may take to become healthy.
	StartTimeout time.Duration
	// Env is the environment of the nodes, which do not get the variables that stand for
	// flags.
	Env []string
	// Dial returns a client of the nodes at endpoints.
	Dial func(endpoints []string) (Client, error)
	// OnReady is called once, when the cluster serves. An error from it ends Run.
	OnReady func(Ready) error
	// Print shows the user what happens to the nodes.
	Print func(format string, args ...any)
	// CommandLine returns a command of this program as the user can type it.
	CommandLine func(words ...string) string
	// RemovedCode is the exit code of a node that is no member of its cluster any more.
	RemovedCode int
}

// Client initializes the cluster, and asks nodes how it is, and what time it is there.
type Client interface {
	Init(ctx context.Context, epochFloor uint64) (lease.InitResult, error)
	Status(ctx context.Context) (client.Status, error)
	Get(ctx context.Context, req lease.GetRequest) (lease.Result, error)
	Close() error
}

// Ready describes a cluster that serves.
type Ready struct {
	Leader string
	Nodes  []RunningNode
}

// RunningNode is a node with its process.
type RunningNode struct {
	proccluster.Node
	PID int
	// Role is leader, follower or learner, or pending: the node asks to join.
	Role string
}

// UnavailableError says that nodes, or the running dev, did not do in time what they were
// asked. Its text says what to do.
type UnavailableError struct{ err error }

func (e *UnavailableError) Error() string { return e.err.Error() }
func (e *UnavailableError) Unwrap() error { return e.err }

// Code implements the interface of [lease.CodeOf].
func (e *UnavailableError) Code() lease.Code { return lease.CodeUnavailable }

// Run runs a cluster until ctx ends, which is no error. A *[PlanError] says that the plan
// cannot be run, and an *[UnavailableError] that the nodes did not become healthy.
func Run(ctx context.Context, cfg Config) (err error) {
	plan := cfg.Plan
	if founded, _, err := readLayout(plan.Dir); err == nil { // openFolder reports an error
		plan.added, plan.removed, plan.initialized = founded.Added, founded.Removed, founded.Initialized
		if plan.PeerPort == 0 {
			plan.PeerPort = founded.PeerPort
		}
	}
	if plan.APIPort == 0 || plan.PeerPort == 0 {
		block, err := portblock.Claim()
		if err != nil {
			return err
		}
		defer func() { _ = block.Close() }()
		if err := plan.choosePorts(block); err != nil {
			return err
		}
	}
	plan.placeWeb(ctx)
	if err := plan.validate(); err != nil {
		return err
	}
	// If there is no folder, no dev uses these ports: do not create one in vain.
	busy := plan.checkPorts(ctx)
	if _, missing := os.Stat(plan.Dir); busy != nil && errors.Is(missing, fs.ErrNotExist) {
		return busy
	}
	f, err := openFolder(plan)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.close()) }()
	if busy != nil {
		return busy
	}
	if err := f.save(plan); err != nil {
		return err
	}
	cfg.Plan = plan
	c, err := newCluster(cfg, f)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.stopAll()) }()
	if err := c.startAll(ctx); err != nil {
		if ctx.Err() != nil {
			return nil
		}
		return err
	}
	server, err := openControl(f, c)
	if err != nil {
		return err
	}
	c.watch(ctx)
	return server.close()
}
