package devcluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/lease"
)

const (
	restartTimeout = 30 * time.Second // until a restarted node is healthy
	quorumTimeout  = 5 * time.Second  // until a restart reports a missing quorum
	stopTimeout    = 15 * time.Second // from SIGTERM to SIGKILL
	statusTimeout  = 2 * time.Second
	statusInterval = 50 * time.Millisecond
)

// cluster manages the processes of the nodes. [Run] calls startAll, then watch until it is told to stop, and then
// stopAll.
//
// Only that goroutine changes the fields. "dev restart" and "dev add" arrive on other goroutines, which pass them
// to watch as a startRequest; see request.go.
//
// A node that is running, but has not been added to the cluster with "member add" yet, is "pending".
type cluster struct {
	cfg      Config
	dir      *clusterDir
	exe      string // this binary, which also runs the nodes
	nodes    []node
	current  map[string]*nodeRun // the latest run of each node, by id
	exits    chan *nodeRun       // receives each run when its process has exited
	requests chan startRequest
	logs     logLimits
	clock    *testClock // nil without --test-clock
}

// nodeRun is one process of a node. A restart creates a new run.
type nodeRun struct {
	*proccluster.Process
	node node
	// stopping is set if the exit was requested.
	stopping     bool
	rotateFailed bool // its log could not be rotated
}

// startRequest makes watch restart a node, or add one.
type startRequest struct {
	addsNode bool
	id       string            // of the node to restart
	reply    chan<- startReply // buffered
}

type startReply struct {
	run       *nodeRun
	endpoints []string // of all nodes
	err       error
}

func newCluster(cfg Config, dir *clusterDir) (*cluster, error) {
	exe, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find this executable: %w", err)
	}
	c := &cluster{
		cfg:     cfg,
		dir:     dir,
		exe:     exe,
		nodes:   cfg.Plan.nodes(),
		current: map[string]*nodeRun{},
		// Sends must not block. Each node can have two unread exits: those of its old and its new process.
		exits:    make(chan *nodeRun, 2*MaxNodes),
		requests: make(chan startRequest),
		logs:     logLimits{bytes: maxLogBytes, interval: logInterval},
	}
	if cfg.Plan.TestClock {
		c.clock = newTestClock()
	}
	return c, nil
}

// startAll starts all nodes, and waits until there is a leader and every node is healthy or
// pending. It fails if a node exits, unless that node was removed from the cluster.
func (c *cluster) startAll(ctx context.Context) (Ready, error) {
	dir := c.cfg.Plan.Dir
	c.cfg.Print("starting %d nodes in %s ...", len(c.nodes), dir)
	for _, n := range c.nodes {
		if err := c.start(n); err != nil {
			return Ready{}, err
		}
	}

	limit := c.cfg.StartTimeout
	tooSlow := fmt.Errorf("the nodes are not healthy after %v; see their logs in %s", limit, dir)
	ctx, cancel := context.WithTimeoutCause(ctx, limit, &UnavailableError{tooSlow})
	defer cancel()
	status, err := c.awaitReady(ctx)
	if err != nil {
		return Ready{}, err
	}
	if err := c.initClock(ctx); err != nil {
		return Ready{}, err
	}

	ready := Ready{Leader: status.Leader}
	for _, n := range c.nodes {
		ready.Nodes = append(ready.Nodes, RunningNode{n.Node, c.current[n.ID].PID(), roleOf(status, n.ID)})
	}
	return ready, nil
}

// start starts a process for n, and makes it the node's current run.
func (c *cluster) start(n node) error {
	if err := os.MkdirAll(filepath.Dir(n.Log), 0o700); err != nil { // the user may have deleted it
		return fmt.Errorf("create the directory of %s: %w", n.ID, err)
	}
	startProcess := proccluster.Start
	if c.clock != nil {
		startProcess = c.clock.start
	}
	p, err := startProcess(proccluster.Command{Name: n.ID, Path: c.exe, Args: n.args, Env: c.cfg.Env, Log: n.Log})
	if err != nil {
		return err
	}
	r := &nodeRun{Process: p, node: n}
	c.current[n.ID] = r
	go func() {
		<-p.Done()
		c.exits <- r // buffered
	}()
	return nil
}

// awaitReady waits until a node reports a leader, and all nodes as healthy.
func (c *cluster) awaitReady(ctx context.Context) (client.Status, error) {
	conn, err := c.cfg.Dial(c.endpoints())
	if err != nil {
		return client.Status{}, err
	}
	defer func() { _ = conn.Close() }()
	for {
		status, err := c.initAndAwait(ctx, conn)
		if err != nil && ctx.Err() != nil {
			return status, context.Cause(ctx)
		}
		if _, exited := errors.AsType[*proccluster.ExitError](err); !exited {
			return status, err // nil if the cluster is ready
		}
		// A node has exited. That is expected only of one that was removed from the cluster.
		r := <-c.exits
		if r.ExitCode() != c.cfg.RemovedCode {
			return status, fmt.Errorf("%s exited during startup: %s", r, r.ExitReason())
		}
		if err := c.dropRemovedNode(r); err != nil {
			return status, err
		}
	}
}

// initAndAwait bootstraps the cluster, unless this directory was bootstrapped before, and waits
// until it is ready or a node exits.
func (c *cluster) initAndAwait(ctx context.Context, conn Client) (status client.Status, err error) {
	if !c.cfg.Plan.initialized {
		if err := c.processes().Init(ctx, conn); err != nil {
			return status, err
		}
		c.cfg.Plan.initialized = true
		if err := c.dir.saveLayout(c.cfg.Plan); err != nil {
			return status, err
		}
	}
	// Await repeats the function until it returns nil.
	err = c.processes().Await(ctx, func(ctx context.Context) (err error) {
		status, err = queryStatus(ctx, conn)
		if err == nil && (status.Leader == "" || !c.allReady(status)) {
			return lease.ErrUnavailable
		}
		return err
	})
	return status, err
}

func queryStatus(ctx context.Context, c Client) (client.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	return c.Status(ctx)
}

// allReady reports whether every node is healthy or pending.
func (c *cluster) allReady(status client.Status) bool {
	return !slices.ContainsFunc(c.nodes, func(n node) bool {
		return !isHealthy(status, n.ID) && !isPending(status, n.ID)
	})
}

// watch reports exits, serves start requests and rotates logs until ctx is done.
func (c *cluster) watch(ctx context.Context) {
	ticker := time.NewTicker(c.logs.interval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			c.rotateLogs()
		case r := <-c.exits:
			c.handleExit(ctx, r)
		case request := <-c.requests:
			r, err := c.handleStart(ctx, request)
			request.reply <- startReply{r, c.endpoints(), err}
		}
	}
}

// handleExit forgets a removed node, and reports any other exit that was not requested.
func (c *cluster) handleExit(ctx context.Context, r *nodeRun) {
	switch {
	case c.current[r.node.ID] == r && r.ExitCode() == c.cfg.RemovedCode:
		if err := c.dropRemovedNode(r); err != nil {
			c.cfg.Print("%v", err)
		}
	case !r.stopping:
		c.cfg.Print("%s exited: %s\n%s", r, r.ExitReason(), c.quorumText(ctx))
	}
}

func (c *cluster) handleStart(ctx context.Context, request startRequest) (*nodeRun, error) {
	if request.addsNode {
		return c.startNew(ctx)
	}
	return c.restartNode(request.id)
}

// dropRemovedNode drops a node that exited because it was removed from the cluster.
func (c *cluster) dropRemovedNode(r *nodeRun) error {
	id := r.node.ID
	c.nodes = slices.DeleteFunc(c.nodes, func(n node) bool { return n.ID == id })
	delete(c.current, id)
	c.cfg.Plan.removed = append(c.cfg.Plan.removed, id)
	c.cfg.Print("%s was removed from the cluster and has stopped; you can delete %s", id, r.node.DataDir)
	return c.dir.save(c.cfg.Plan)
}

// startNew starts an additional node, which stays pending. It changes a copy of the plan, and keeps that only if
// the node's ports are free.
func (c *cluster) startNew(ctx context.Context) (*nodeRun, error) {
	if len(c.nodes) == MaxNodes {
		return nil, fmt.Errorf(`dev supports at most %d nodes: run "member remove" first`, MaxNodes)
	}
	plan := c.cfg.Plan
	plan.added++
	if err := plan.validate(); err != nil {
		return nil, err
	}

	nodes := plan.nodes()
	added := nodes[len(nodes)-1]
	// There is a range of consecutive ports for each purpose, such as clients and peers. The new node gets the
	// last port of each.
	for _, r := range plan.portRanges() {
		lastPort := r.first + plan.ports() - 1
		if err := listenable(ctx, lastPort); err != nil {
			return nil, fmt.Errorf("the port for %s is not available: %w; stop the process that uses it", added.ID, err)
		}
	}
	if err := c.dir.save(plan); err != nil {
		return nil, err
	}
	c.cfg.Plan = plan
	c.nodes = nodes
	if err := c.start(added); err != nil {
		return nil, err
	}
	c.cfg.Print("started %s", c.current[added.ID])
	return c.current[added.ID], nil
}

// restartNode stops the process of a node, if it runs, and starts a new one.
func (c *cluster) restartNode(id string) (*nodeRun, error) {
	r, ok := c.current[id]
	switch {
	case slices.Contains(c.cfg.Plan.removed, id):
		return nil, fmt.Errorf("%s was removed from the cluster: start another node with %s",
			id, c.cfg.CommandLine("dev", "add", "--data-dir", c.cfg.Plan.Dir))
	case !ok:
		return nil, fmt.Errorf("no node %q: the nodes are %s to %s", id, c.nodes[0].ID, c.nodes[len(c.nodes)-1].ID)
	}
	r.stopping = true
	if err := r.Stop(stopTimeout); err != nil {
		c.cfg.Print("%v", err)
	}
	if err := c.start(r.node); err != nil {
		return nil, err
	}
	c.cfg.Print("restarted %s", c.current[id])
	return c.current[id], nil
}

// stopAll stops all nodes.
func (c *cluster) stopAll() error {
	if len(c.current) == 0 {
		return nil
	}
	c.cfg.Print("stopping all nodes ...")
	err := c.processes().Stop(stopTimeout)
	if c.clock != nil {
		c.clock.serving.Wait() // for the goroutines that send the time to each node
	}
	c.cfg.Print("stopped")
	return err
}

func (c *cluster) processes() (all proccluster.Cluster) {
	for _, id := range slices.Sorted(maps.Keys(c.current)) {
		all = append(all, c.current[id].Process)
	}
	return all
}

func (c *cluster) endpoints() []string {
	var endpoints []string
	for _, n := range c.nodes {
		endpoints = append(endpoints, n.APIAddr)
	}
	return endpoints
}
