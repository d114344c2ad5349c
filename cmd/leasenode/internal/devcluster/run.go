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

// Config configures [Run].
type Config struct {
	Plan Plan
	// StartTimeout is how long the nodes may take to become healthy.
	StartTimeout time.Duration
	// Env is the environment of the nodes. LEASENODE_ variables are removed.
	Env []string
	// Dial returns a client of the nodes at endpoints.
	Dial func(endpoints []string) (Client, error)
	// OnReady is called once when the cluster and the control server are ready. An error stops Run.
	OnReady func(Ready) error
	// Print reports node events to the user.
	Print func(format string, args ...any)
	// CommandLine formats a leasenode command for the user to run.
	CommandLine func(words ...string) string
	// RemovedCode is the exit code of a node that was removed from its cluster.
	RemovedCode int
}

// Client bootstraps the cluster and reads its status and clock.
type Client interface {
	Init(ctx context.Context, req lease.InitRequest) (lease.InitResult, error)
	Status(ctx context.Context) (client.Status, error)
	Get(ctx context.Context, req lease.GetRequest) (lease.Result, error)
	Close() error
}

// Ready describes a running cluster.
type Ready struct {
	Leader string
	Nodes  []RunningNode
}

// RunningNode is a node with its process.
type RunningNode struct {
	proccluster.Node
	PID int
	// Role is leader, follower, learner or pending.
	Role string
}

// UnavailableError reports that the nodes or the control server did not respond in time. Its
// message includes advice.
type UnavailableError struct{ err error }

func (e *UnavailableError) Error() string { return e.err.Error() }
func (e *UnavailableError) Unwrap() error { return e.err }

// Code implements the interface of [lease.CodeOf].
func (e *UnavailableError) Code() lease.Code { return lease.CodeUnavailable }

// Run runs a cluster until ctx is done, which is not an error. It returns a [*PlanError] for an
// invalid plan, and an [*UnavailableError] if the nodes do not become healthy.
func Run(ctx context.Context, cfg Config) (err error) {
	plan := cfg.Plan.withSavedLayout()
	// A port of 0 means "any". Reserve a block of ports to choose from, for as long as the cluster runs.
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
	if err := plan.validate(); err != nil {
		return err
	}

	// If a port is in use, the likely cause is another dev in the same directory, for which openDir has a clearer
	// error. So portErr is reported after openDir, unless openDir would create the directory only to leave it
	// empty.
	portErr := plan.checkPorts(ctx)
	_, statErr := os.Stat(plan.Dir)
	if portErr != nil && errors.Is(statErr, fs.ErrNotExist) {
		return portErr
	}
	dir, err := openDir(plan)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dir.close()) }()
	if portErr != nil {
		return portErr
	}
	if err := dir.save(plan); err != nil {
		return err
	}
	cfg.Plan = plan
	return runNodes(ctx, cfg, dir)
}

// withSavedLayout returns p with what earlier runs have recorded in its directory.
func (p Plan) withSavedLayout() Plan {
	saved, _, err := readLayout(p.Dir)
	if err != nil {
		return p // openDir reports the error
	}
	p.added = saved.Added
	p.removed = saved.Removed
	p.initialized = saved.Initialized
	if p.PeerPort == 0 {
		p.PeerPort = saved.PeerPort
	}
	return p
}

// runNodes runs the nodes and the control server in a prepared directory, until ctx is done.
func runNodes(ctx context.Context, cfg Config, dir *clusterDir) (err error) {
	c, err := newCluster(cfg, dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.stopAll()) }()

	// The control server takes the requests of commands such as "dev restart". A script may run one as soon as a
	// node responds, which is before startAll returns. So the port is opened first, and requests wait until
	// server.start.
	server, err := openControl(dir, c)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, server.close()) }()
	ready, err := c.startAll(ctx)
	if err != nil {
		if ctx.Err() != nil {
			return nil // the user has interrupted the startup
		}
		return err
	}
	server.start()
	if err := cfg.OnReady(ready); err != nil {
		return err
	}
	c.watch(ctx)
	return nil
}
