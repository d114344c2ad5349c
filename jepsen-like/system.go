package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/cluster"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
)

// system is the cluster under test.
type system interface {
	nodeTarget
	// endpoints are the client addresses, in the order of the nodes.
	endpoints() []string
	// openRoute returns the endpoints for one instance of a workload.
	openRoute() (route, error)
	// administer has the operator repair the membership until ctx ends.
	administer(ctx context.Context)
	close() error
}

// route is how one instance reaches the cluster.
type route struct {
	endpoints []string
	partition func() (heal func()) // nil for an existing cluster
}

// nodeTarget is the part of a [faults.Target] that is about nodes.
type nodeTarget interface {
	Nodes() int
	Leader(ctx context.Context) (node int, ok bool)
	SetLink(from, to int, state faults.LinkState)
	SetClientLink(node int, state faults.LinkState)
	Kill(node int) error
	Start(node int) error
	Terminate(node int) error
	Stop(node int) error
	Continue(node int) error
	SetClock(node int, clock faults.ClockState) error
	SetDisk(node int, disk faults.DiskState) error
	SetMember(node int, member faults.MemberState) error
}

// target is a cluster with its holders.
type target struct {
	nodeTarget
	*holderSet
}

var _ faults.Target = target{}

// started is a cluster that the harness launched.
type started struct {
	*cluster.Cluster
	client   *client.Client
	operator *workload.Operator
}

func (s started) endpoints() []string            { return s.Endpoints() }
func (s started) administer(ctx context.Context) { s.operator.Run(ctx) }
func (s started) close() error                   { return errors.Join(s.Close(), s.client.Close()) }

func (s started) openRoute() (route, error) {
	r, err := s.OpenRoute()
	if err != nil {
		return route{}, err
	}
	return route{r.Endpoints(), func() func() { return s.Partition(r) }}, nil
}

// open starts a cluster, or attaches to the one at --endpoints.
func (t *chaosRun) open(ctx context.Context) (system, error) {
	if len(t.runConfig.endpoints) > 0 {
		return attached(t.runConfig.endpoints), nil
	}
	c, err := cluster.Open(ctx, cluster.Config{
		Dir: filepath.Join(t.dir, "nodes"), Nodes: t.runConfig.nodes, Program: cluster.Program(t.node), Binary: t.binary, OldBinary: t.oldBinary,
		Broken: t.broken, LogStores: t.runConfig.logStores(), Mount: t.mount, OnEvent: t.counters.AddEvent, Now: t.now,
	})
	if err != nil {
		return nil, err
	}
	kinds := t.schedule.Kinds()
	if possible := c.Controls().Possible(kinds); len(possible) < len(kinds) {
		return nil, errors.Join(fmt.Errorf("the schedule requires faults %v, but these nodes support only %v", kinds, possible), c.Close())
	}
	admin, err := client.Dial(c.Direct())
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	operator := workload.NewOperator(admin, c.Names())
	c.SetOperator(operator)
	return started{c, admin, operator}, nil
}

// attached is an existing cluster. It supports no faults.
type attached []string

func (a attached) endpoints() []string        { return a }
func (a attached) openRoute() (route, error)  { return route{endpoints: a}, nil }
func (a attached) administer(context.Context) {}
func (a attached) close() error               { return nil }
func (a attached) Nodes() int                 { return len(a) }

func (a attached) Leader(context.Context) (int, bool) { return 0, false }

var errAttached = errors.New("cannot inject faults into an existing cluster")

func (a attached) SetLink(int, int, faults.LinkState)    {}
func (a attached) SetClientLink(int, faults.LinkState)   {}
func (a attached) Start(int) error                       { return nil } // already running
func (a attached) Kill(int) error                        { return errAttached }
func (a attached) Terminate(int) error                   { return errAttached }
func (a attached) Stop(int) error                        { return errAttached }
func (a attached) Continue(int) error                    { return errAttached }
func (a attached) SetClock(int, faults.ClockState) error { return errAttached }
func (a attached) SetDisk(int, faults.DiskState) error   { return errAttached }

func (a attached) SetMember(int, faults.MemberState) error { return errAttached }

// scope returns the prefix of the keys to check: all keys, unless the cluster has other users.
func (t *chaosRun) scope() string {
	if len(t.runConfig.endpoints) > 0 {
		return t.prefix
	}
	return ""
}

// keysOf returns the keys of holder n: all holder keys for a built-in holder, or one for an
// instance of the user's workload.
func (t *chaosRun) keysOf(n int) []string {
	if len(t.runConfig.workloadArgs) > 0 {
		return []string{fmt.Sprintf("%sw%d", t.prefix, n%t.workloadKeys+1)}
	}
	var keys []string
	for key := range holderKeys {
		keys = append(keys, fmt.Sprintf("%slease-%d", t.prefix, key+1))
	}
	return keys
}

func holderName(n int) string { return fmt.Sprintf("h%d", n+1) }

// holderSpec returns the command for holder n.
func (t *chaosRun) holderSpec(n int, sys system) (holderSpec, error) {
	p := holderSpec{name: holderName(n), log: filepath.Join(t.dir, "holders", holderName(n)+".log")}
	addrs, resource := strings.Join(sys.endpoints(), ","), filepath.Join(t.dir, "resource")
	if len(t.runConfig.workloadArgs) > 0 {
		r, err := sys.openRoute()
		if err != nil {
			return p, err
		}
		p.args, p.partition = t.runConfig.workloadArgs, r.partition
		p.env = []string{
			"LEASENODE_ENDPOINTS=" + strings.Join(r.endpoints, ","), "LEASENODE_KEY=" + t.keysOf(n)[0], "LEASENODE_HOLDER=" + p.name,
			"LEASENODE_RESOURCE=" + resource,
		}
		return p, nil
	}
	self, err := os.Executable()
	if err != nil {
		return p, fmt.Errorf("locate the harness executable: %w", err)
	}
	p.args = []string{
		self, "hold", "--name", p.name, "--endpoints", addrs, "--resource", resource, "--seed", fmt.Sprint(t.seed + uint64(n)<<16),
	}
	for _, key := range t.keysOf(n) {
		p.args = append(p.args, "--key", key)
	}
	return p, nil
}
