package sim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
)

// Options configures [Run].
type Options struct {
	// Schedule holds the faults; see [Plan]. Its seed also determines all other random choices,
	// except goroutine scheduling.
	Schedule nemesis.Schedule
	// Dir is the parent of the nodes' data directories, preferably on a tmpfs.
	Dir string
	// Logger, if set, receives the nodes' logs.
	Logger hclog.Logger
	// Out, if set, receives the history during the run.
	Out io.Writer
}

const (
	// recoveryTimeout is the time within which nodes must serve after faults heal.
	recoveryTimeout = 30 * time.Second
	// digestTimeout and digestPause control the polling for digests.
	digestTimeout = 5 * time.Second
	digestPause   = 200 * time.Millisecond
	// endTimeout limits setup and final requests.
	endTimeout = time.Minute
)

// Run executes a schedule against a cluster under load, and returns the history. Call it inside a
// testing/synctest bubble; it leaves no goroutines behind. An error is a simulator failure, not a
// violation.
func Run(o Options) (history.Run, error) {
	s := o.Schedule
	recorder := history.NewRecorder(o.Out)
	r, err := newRunner(Config{
		Seed:     s.Seed,
		Nodes:    s.Nodes,
		Holders:  s.Holders,
		Dir:      o.Dir,
		Logger:   o.Logger,
		Recorder: recorder,
	})
	if err != nil {
		return history.Run{}, err
	}

	for i, m := range r.cluster.machines {
		m.config.Priority = drawPriority(s.Seed, i)
	}
	// In half of the seeds, one node changes its peer address at each restart. It is never more than
	// one, because nodes that all move at once cannot find each other.
	if mover := newRandom(s.Seed, "mover").IntN(2 * s.Nodes); mover < s.Nodes {
		r.cluster.machines[mover].moves = true
	}
	info := history.Info{
		Name:   "simulation",
		Seed:   int64(s.Seed),
		Began:  r.cluster.began,
		Length: s.Time,
		Nodes:  r.nodes(),
	}
	recorder.SetInfo(info)
	runErr := r.run(s)
	err = errors.Join(runErr, r.close())

	// Record the info again, now with how often each check was made.
	info.Options = r.cluster.checks.options()
	recorder.SetInfo(info)
	return recorder.Run(), errors.Join(err, recorder.Err())
}

// runner executes one simulation. Its model replays the committed log, to get the state that every node must have. Its
// profile is the seed's random choice of workloads, failpoints and settings.
type runner struct {
	cluster  *Cluster
	model    *model
	recorder *history.Recorder
	seed     uint64
	profile  profile

	endpoints   []workload.Endpoint // one for each node; they never retry
	nodeClients []*client.Client    // one for each node; they retry, but only on that node
	client      *client.Client      // uses all nodes

	closers []io.Closer // closed in reverse order
}

// newRunner returns a runner whose nodes are not started yet. Their limits are chosen at random from the seed. The
// caller must close it.
func newRunner(cfg Config) (*runner, error) {
	c, err := NewCluster(cfg)
	if err != nil {
		return nil, err
	}
	r := &runner{
		cluster:  c,
		recorder: cfg.Recorder,
		seed:     cfg.Seed,
		profile:  drawProfile(cfg.Seed),
		closers:  []io.Closer{c},
	}
	for i, m := range c.machines {
		m.limits = drawLimits(cfg.Seed, i)
		m.upgrades = r.profile.has(featureUpgrade)
	}

	if err := r.open(); err != nil {
		return nil, errors.Join(err, r.close())
	}
	return r, nil
}

// open creates the model and the clients.
func (r *runner) open() (err error) {
	c := r.cluster
	r.model, err = openModel(c)
	if err != nil {
		return err
	}
	r.closers = append(r.closers, r.model.state)
	r.client, err = c.Client()
	if err != nil {
		return err
	}

	r.closers = append(r.closers, r.client)
	for i, addr := range c.Endpoints() {
		direct, err := workload.NewDirect(addr, c.dialFrom(plainClientHost))
		if err != nil {
			return err
		}
		r.closers = append(r.closers, direct)
		r.endpoints = append(r.endpoints, workload.Endpoint{Node: nodeName(i), Store: direct})
		nodeClient, err := client.Dial([]string{addr},
			client.WithFixedEndpoints(), client.WithDialer(c.dialFrom(plainClientHost)))
		if err != nil {
			return err
		}
		r.closers = append(r.closers, nodeClient)
		r.nodeClients = append(r.nodeClients, nodeClient)
	}
	return nil
}

func (r *runner) close() (err error) {
	for _, c := range slices.Backward(r.closers) {
		err = errors.Join(err, c.Close())
	}
	return err
}

// run starts the cluster and the load, injects the faults, and ends with the final checks.
func (r *runner) run(s nemesis.Schedule) error {
	if err := r.startCluster(); err != nil {
		return err
	}
	watchers := r.startWatchers()
	defer watchers.Stop()

	ctx, cancel := context.WithCancel(context.Background())
	background := r.startBackground(ctx, s)
	defer background.Wait()
	defer cancel()

	stopLoad := r.startLoad()
	faultErr := r.injectFaults(ctx, s)
	loadErr := stopLoad()
	if err := errors.Join(faultErr, loadErr); err != nil {
		return err
	}
	r.finalChecks(watchers)
	return nil
}

func (r *runner) startCluster() error {
	c := r.cluster
	c.operator = workload.NewOperator(r.client, r.nodes())
	c.sessionPolicy = r.profile.sessions
	c.StartAll()
	retention := map[string]uint64{
		"history-grants":   uint64(r.profile.historyGrants),
		"history-renewals": uint64(r.profile.historyRenewals),
	}
	if err := r.changeSettings(retention); err != nil {
		return fmt.Errorf("new cluster is unavailable: %w", err)
	}
	return nil
}

// startWatchers starts the clients that follow all changes. The checks verify that they miss none.
func (r *runner) startWatchers() *workload.Watchers {
	var endpoints []workload.WatchEndpoint
	for i, nodeClient := range r.nodeClients {
		endpoints = append(endpoints, workload.WatchEndpoint{Node: nodeName(i), Watcher: nodeClient})
	}
	return workload.StartWatchers(workload.WatchOptions{
		Seed:      r.seed,
		Any:       r.client,
		Endpoints: endpoints,
		Now:       r.cluster.Now,
		Sink:      r.recorder,
	})
}

// startBackground starts the goroutines that run until ctx is done.
func (r *runner) startBackground(ctx context.Context, s nemesis.Schedule) *sync.WaitGroup {
	var background sync.WaitGroup
	// The operator acts as an administrator, who makes nodes voters again after membership faults.
	background.Go(func() { r.cluster.operator.Run(ctx) })
	if kindOfSeed(r.seed) == slowSeed { // it injects only delays, which must cause no outage
		background.Go(func() { r.runCanary(ctx, s) })
	}
	return &background
}

// injectFaults runs the schedule. During the faults of each phase, it also arms the failpoints, which are failures at
// chosen places inside the nodes. It disarms them before it measures the recovery.
func (r *runner) injectFaults(ctx context.Context, s nemesis.Schedule) error {
	c := r.cluster
	defer c.injector.disarm()
	random := newRandom(r.seed, "progress")
	return nemesis.Run(ctx, s, c, nemesis.Hooks{
		Now:     c.Now,
		Fault:   r.recorder.AddFault,
		Active:  func([]history.Fault) { c.injector.arm(r.profile.failpoints) },
		Prolong: func() { r.prolongFaults(random) }, // to catch a cluster that is stuck until its fault heals
		Healed: func(ctx context.Context, healedAt time.Duration) {
			c.injector.disarm()
			r.measureRecovery(ctx, healedAt)
		},
	})
}

// runCanary runs a workload that holds leases, writes continuously and records any failure. It covers the first part of
// the schedule, whose faults are only delays that the cluster must tolerate.
func (r *runner) runCanary(ctx context.Context, s nemesis.Schedule) {
	c := r.cluster
	workload.Canary(ctx, workload.CanaryOptions{
		Dial:   func() (*client.Client, error) { return c.Client() },
		Clock:  newClock(0),
		Prefix: "canary/",
		TTL:    workload.CanaryTTL,
		Length: s.SlowUntil(),
		Now:    c.Now,
		Sink:   r.recorder,
	})
}

// recordCheck records the result of a check that is made during the run, and reports whether err is nil. An error goes
// into the history under the name event, where [Check] finds it as a violation.
func (r *runner) recordCheck(event string, err error) bool {
	r.cluster.expect(event, err == nil, "%v", err)
	return err == nil
}

func (r *runner) nodes() []string {
	var names []string
	for i := range r.cluster.machines {
		names = append(names, nodeName(i))
	}
	return names
}

func (r *runner) changeSettings(changes map[string]uint64) error {
	ctx, cancel := context.WithTimeout(context.Background(), endTimeout)
	defer cancel()
	_, err := r.client.ChangeSettings(ctx, changes)
	return err
}

// measureRecovery records how soon each node serves again after the faults have healed.
func (r *runner) measureRecovery(ctx context.Context, healedAt time.Duration) {
	workload.Probe(ctx, workload.ProbeOptions{
		Endpoints: r.endpoints,
		Prefix:    "probe/",
		Now:       r.cluster.Now,
		Healed:    healedAt,
		Timeout:   recoveryTimeout,
		Sink:      r.recorder,
		Saturates: isSaturatedSeed(r.seed),
	})
	r.recordDigests(ctx)
}

// recordDigests records hashes of the nodes' states at one log index, which package check compares. A node
// that has just started has no digest, so it waits until there are at least two to compare.
func (r *runner) recordDigests(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, digestTimeout)
	defer cancel()
	for ctx.Err() == nil {
		status, err := r.client.Status(ctx)
		enough := len(status.Digests) > 1 || r.cluster.Nodes() == 1
		if err == nil && status.DigestIndex > 0 && enough {
			for name, sum := range status.Digests {
				r.recorder.AddDigests(history.Digest{Node: name, Index: status.DigestIndex, Sum: sum})
			}
			return
		}
		wakeup.Sleep(ctx, digestPause)
	}
}
