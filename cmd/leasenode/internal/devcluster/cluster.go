package devcluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/lease"
)

const (
	restartTimeout  = 30 * time.Second // until a restarted node is healthy
	majorityTimeout = 5 * time.Second  // until a restarted node without a majority is reported
	stopTimeout     = 15 * time.Second // until a node that was asked to stop is killed
	statusTimeout   = 2 * time.Second
	statusPause     = 50 * time.Millisecond
)

// cluster starts, watches and stops the nodes. Its methods are for one goroutine, except
// restart and add, which are safe for concurrent use.
type cluster struct {
	cfg      Config
	dir      *dir
	exe      string
	nodes    []node
	current  map[string]*run // the latest run of each node, by id
	ended    chan *run
	requests chan startRequest
	logs     logLimits
	clock    *testClock // nil without --test-clock
}

// run is one run of a node.
type run struct {
	*proccluster.Process
	node node
	// stopping says that the process was asked to stop, and did not exit on its own.
	stopping bool
	logFault bool // its log could not be rotated
}

// startRequest asks the goroutine of watch to restart a node, or, without an id, to start one
// more.
type startRequest struct {
	id    string
	reply chan<- startReply // buffered
}

type startReply struct {
	run       *run
	endpoints []string // of all nodes
	err       error
}

func newCluster(cfg Config, f *dir) (*cluster, error) {
	exe, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find this executable: %w", err)
	}
	c := &cluster{
		cfg: cfg, dir: f, exe: exe, nodes: cfg.Plan.nodes(),
		current: map[string]*run{},
		// Between two receives, the process of each node can end, and the one that replaces
		// it.
		ended:    make(chan *run, 2*MaxNodes),
		requests: make(chan startRequest),
		logs:     logLimits{bytes: maxLogBytes, interval: logInterval},
	}
	if cfg.Plan.TestClock {
		c.clock = newTestClock()
	}
	return c, nil
}

// startAll starts all nodes and returns when there is a leader and all are healthy, or have
// asked to join. A node that ends before that is an error, unless it is no member any more.
func (c *cluster) startAll(ctx context.Context) error {
	dir := c.cfg.Plan.Dir
	c.cfg.Print("starting %d nodes in %s ...", len(c.nodes), dir)
	for _, n := range c.nodes {
		if err := c.start(n); err != nil {
			return err
		}
	}
	limit := c.cfg.StartTimeout
	ctx, cancel := context.WithTimeoutCause(ctx, limit, &UnavailableError{fmt.Errorf("the nodes are not healthy after %v; see their logs in %s", limit, dir)})
	defer cancel()
	status, err := c.awaitReady(ctx)
	if err != nil {
		return err
	}
	if err := c.learnClock(ctx); err != nil {
		return err
	}
	ready := Ready{Leader: status.Leader}
	for _, n := range c.nodes {
		ready.Nodes = append(ready.Nodes, RunningNode{n.Node, c.current[n.ID].PID(), roleOf(status, n.ID)})
	}
	return c.cfg.OnReady(ready)
}

func (c *cluster) start(n node) error {
	if err := os.MkdirAll(filepath.Dir(n.Log), 0o700); err != nil { // again, if the user deleted it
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
	r := &run{Process: p, node: n}
	c.current[n.ID] = r
	go func() { <-p.Done(); c.ended <- r }() // ended has room
	return nil
}

// awaitReady waits until a node reports a leader, and all nodes as healthy.
func (c *cluster) awaitReady(ctx context.Context) (client.Status, error) {
	asked, err := c.cfg.Dial(c.endpoints())
	if err != nil {
		return client.Status{}, err
	}
	defer func() { _ = asked.Close() }()
	for {
		if err := c.tryInit(ctx, asked); err != nil {
			return client.Status{}, err
		}
		status, err := askStatus(ctx, asked)
		if err == nil && c.cfg.Plan.initialized && status.Leader != "" && c.allReady(status) {
			return status, nil
		}
		select {
		case r := <-c.ended:
			if r.ExitCode() == c.cfg.RemovedCode {
				if err := c.forget(r); err != nil {
					return client.Status{}, err
				}
				continue
			}
			return client.Status{}, fmt.Errorf("%s exited at once: %s", r, r.ExitReason())
		case <-ctx.Done():
			return client.Status{}, context.Cause(ctx)
		case <-time.After(statusPause):
		}
	}
}

// tryInit makes one attempt to initialize the cluster, unless that was ever done in this directory.
// It returns an error only if a retry is useless.
func (c *cluster) tryInit(ctx context.Context, nodes Client) error {
	if c.cfg.Plan.initialized {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	switch _, err := nodes.Init(ctx, 0); {
	case errors.Is(err, lease.ErrUnavailable), errors.Is(err, lease.ErrOutcomeUnknown):
		return nil
	case err != nil:
		return err
	}
	c.cfg.Plan.initialized = true
	return c.dir.saveLayout(c.cfg.Plan)
}

func askStatus(ctx context.Context, c Client) (client.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	return c.Status(ctx)
}

func (c *cluster) allReady(status client.Status) bool {
	return !slices.ContainsFunc(c.nodes, func(n node) bool { return !isHealthy(status, n.ID) && !isPending(status, n.ID) })
}

// watch reports nodes that exit, restarts nodes on request, and bounds their logs, until ctx ends.
func (c *cluster) watch(ctx context.Context) {
	ticker := time.NewTicker(c.logs.interval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			c.rotateLogs()
		case r := <-c.ended:
			switch {
			case c.current[r.node.ID] == r && r.ExitCode() == c.cfg.RemovedCode:
				if err := c.forget(r); err != nil {
					c.cfg.Print("%v", err)
				}
			case !r.stopping:
				c.cfg.Print("%s exited: %s\n%s", r, r.ExitReason(), c.majorityText(ctx))
			}
		case request := <-c.requests:
			startNode := func() (*run, error) { return c.replace(request.id) }
			if request.id == "" {
				startNode = func() (*run, error) { return c.startNew(ctx) }
			}
			r, err := startNode()
			request.reply <- startReply{r, c.endpoints(), err}
		}
	}
}

// forget drops the node of r, which has ended because it is no member any more.
func (c *cluster) forget(r *run) error {
	id := r.node.ID
	c.nodes = slices.DeleteFunc(c.nodes, func(n node) bool { return n.ID == id })
	delete(c.current, id)
	c.cfg.Plan.removed = append(c.cfg.Plan.removed, id)
	c.cfg.Print("%s was removed from the cluster and has stopped; you can delete %s", id, r.node.DataDir)
	return c.dir.save(c.cfg.Plan)
}

// startNew starts one more node, which asks to join.
func (c *cluster) startNew(ctx context.Context) (*run, error) {
	if len(c.nodes) == MaxNodes {
		return nil, fmt.Errorf("there are %d nodes, and dev runs no more: remove one first, with \"member remove\"", MaxNodes)
	}
	plan := c.cfg.Plan
	plan.added++
	if err := plan.validate(); err != nil {
		return nil, err
	}
	nodes := plan.nodes()
	added := nodes[len(nodes)-1]
	for _, r := range plan.portRanges() {
		if err := listenable(ctx, r.first+plan.ports()-1); err != nil {
			return nil, fmt.Errorf("the port for %s is not available: %w; stop the process that uses it", added.ID, err)
		}
	}
	if err := c.dir.save(plan); err != nil {
		return nil, err
	}
	c.cfg.Plan, c.nodes = plan, nodes
	if err := c.start(added); err != nil {
		return nil, err
	}
	c.cfg.Print("started %s", c.current[added.ID])
	return c.current[added.ID], nil
}

// replace stops the process of a node, if it runs, and starts a new one.
func (c *cluster) replace(id string) (*run, error) {
	r, ok := c.current[id]
	switch {
	case slices.Contains(c.cfg.Plan.removed, id):
		return nil, fmt.Errorf("%s was removed from the cluster: start another node with %s", id, c.cfg.CommandLine("dev", "add", "--data-dir", c.cfg.Plan.Dir))
	case !ok:
		return nil, fmt.Errorf("no node %q: the nodes are %s to %s", id, c.nodes[0].ID, c.nodes[len(c.nodes)-1].ID)
	}
	if err := stop(r); err != nil {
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
	var running []*run
	for _, id := range slices.Sorted(maps.Keys(c.current)) {
		running = append(running, c.current[id])
	}
	err := stop(running...)
	if c.clock != nil {
		c.clock.serving.Wait()
	}
	c.cfg.Print("stopped")
	return err
}

// stop asks processes to stop, all at once, and returns when they have ended.
func stop(runs ...*run) error {
	faults := make([]error, len(runs))
	var stopping sync.WaitGroup
	for i, r := range runs {
		r.stopping = true
		stopping.Go(func() { faults[i] = r.Stop(stopTimeout) })
	}
	stopping.Wait()
	return errors.Join(faults...)
}

func (c *cluster) endpoints() []string {
	var endpoints []string
	for _, n := range c.nodes {
		endpoints = append(endpoints, n.APIAddr)
	}
	return endpoints
}
