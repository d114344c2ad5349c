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
	"github.com/leasenode/leasenode/internal/consensus/storage"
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
	// Log is passed to [Config].
	Log storage.LogKind
	// Logger, if set, receives the nodes' logs.
	Logger hclog.Logger
	// Out, if set, receives the history during the run.
	Out io.Writer
}

const (
	// The size of the load; see load.go.
	holders     = 4
	holderKeys  = 2                      // keys for which those holders contend
	sessionKeys = 5                      // keys of the holders that have several at a time
	clientKeys  = 3                      // keys on which clients perform random operations
	clientPause = 120 * time.Millisecond // between a client's operations
	// keyRotationInterval is how often clients switch to new keys, which keeps each key's history short enough to check.
	keyRotationInterval = 10 * time.Second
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
		Log:      o.Log,
		Logger:   o.Logger,
		Recorder: recorder,
	})
	if err != nil {
		return history.Run{}, err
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

// runner is one cluster with its clients and its model.
type runner struct {
	cluster  *Cluster
	model    *model
	recorder *history.Recorder
	seed     uint64
	profile  profile

	// These have one client for each node, which talks only to that node.
	endpoints   []workload.Endpoint      // never retry
	watched     []workload.WatchEndpoint // nodeClients, in the form that watchers need
	nodeClients []*client.Client

	client  *client.Client // uses all nodes
	closers []io.Closer    // closed in reverse order
}

// newRunner returns a runner whose nodes have the limits of the seed, and are not started. The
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
		r.watched = append(r.watched, workload.WatchEndpoint{Node: nodeName(i), Watcher: nodeClient})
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

	// Watchers are clients that follow all changes. The checks verify that they miss none.
	watchers := workload.StartWatchers(workload.WatchOptions{
		Seed:      r.seed,
		Any:       r.client,
		Endpoints: r.watched,
		Now:       c.Now,
		Sink:      r.recorder,
	})
	defer watchers.Stop()

	// The operator acts as an administrator, who makes nodes voters again after membership faults.
	ctx, stop := context.WithCancel(context.Background())
	var background sync.WaitGroup
	background.Go(func() { c.operator.Run(ctx) })

	// Some seeds inject only delays, which must cause no outage. The canary holds leases and writes continuously, and
	// records any failure.
	if kindOfSeed(r.seed) == slowSeed {
		background.Go(func() { r.runCanary(ctx, s) })
	}
	defer background.Wait()
	defer stop()

	stopLoad := r.startLoad()

	// Inject the faults. While any is active, injector.arm() also enables the failpoints, which are failures at chosen
	// places inside the nodes. r.measureRecovery() disables them again. r.holdFaults() sometimes prolongs a fault until
	// the cluster commits an entry, to catch a cluster that is stuck for as long as the fault lasts.
	holdRandom := newRandom(r.seed, "progress")
	err := nemesis.Run(ctx, s, c, nemesis.Hooks{
		Now:    c.Now,
		Fault:  r.recorder.AddFault,
		Healed: r.measureRecovery,
		Hold:   func() { r.holdFaults(holdRandom) },
		Active: func([]history.Fault) { c.injector.arm(r.profile.failpoints) },
	})
	c.injector.arm(nil)
	loadErr := stopLoad()
	if err := errors.Join(err, loadErr); err != nil {
		return err
	}
	r.finalChecks(watchers)
	return nil
}

// runCanary runs the canary for as long as s only slows the cluster down.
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

// recordCheck counts one check, and reports whether it passed, which means that err is nil. Otherwise it
// records event as a violation, for [Check].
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

// measureRecovery is called when the faults of a phase have ended. It disables the failpoints, and records how soon
// each node serves again.
func (r *runner) measureRecovery(ctx context.Context, healedAt time.Duration) {
	r.cluster.injector.arm(nil)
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
		_ = sleep(ctx, digestPause)
	}
}
