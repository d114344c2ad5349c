package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

// holderKeys is how many keys the holders of a run contend for.
const holderKeys = 3

// keyPrefix starts the keys that the harness chooses.
const keyPrefix = "chaos/"

// chaosRun is one execution of a runConfig.
type chaosRun struct {
	runConfig
	out io.Writer // for the progress
	dir string

	now         func() time.Duration
	recorder    *history.Recorder
	ledger      *workload.Ledger
	processes   *holderSet
	direct      []workload.Endpoint // one direct client per node
	watchers    *workload.Watchers
	warnings    []string // problems other than violations
	interrupted bool
	loaded      bool // the workload has started
}

// result is the outcome of a run, before checking.
type result struct {
	run         history.Run
	warnings    []string
	interrupted bool
	loaded      bool // the workload has started
}

// runOnce runs c. An error is a harness failure, not a violation.
func runOnce(ctx context.Context, out io.Writer, c runConfig) (result, error) {
	file, err := os.Create(filepath.Join(c.out, historyFile))
	if err != nil {
		return result{}, err
	}
	origin := reporter.Now()
	recorder := history.NewRecorder(file)
	t := &chaosRun{
		runConfig: c,
		out:       out,
		dir:       c.out,
		now:       func() time.Duration { return reporter.Now() - origin },
		recorder:  recorder,
		ledger:    workload.NewLedger(origin, recorder),
	}
	t.processes = &holderSet{now: t.now, sink: recorder, take: t.ledger.Take}
	began := time.Now()
	err = t.run(ctx)
	recorder.SetInfo(t.info(began))
	err = errors.Join(err, recorder.Err(), file.Close())
	return result{run: recorder.Run(), warnings: t.warnings, interrupted: t.interrupted, loaded: t.loaded}, err
}

func (t *chaosRun) info(began time.Time) history.Info {
	info := history.Info{
		Name:    "chaos",
		Seed:    int64(t.seed),
		Began:   began,
		Length:  t.now(),
		Options: map[string]string{optionNode: t.node, optionRerun: t.rerun, optionRecovery: t.recovery.String()},
	}
	info.Options[optionClients] = fmt.Sprint(t.clients)
	info.Options[optionHolders] = fmt.Sprint(t.holders)
	if t.broken != "" {
		info.Options[optionBroken] = t.broken
	}
	if len(t.omitted) > 0 {
		info.Options[optionOmitted] = omittedText(t.omitted)
	}
	if t.workloadCommand != "" {
		info.Options[optionWorkload] = t.workloadCommand
	}
	if t.command != nil {
		info.Options[optionService] = strings.Join(t.command, " ")
	}

	for _, node := range t.direct {
		info.Nodes = append(info.Nodes, node.Node)
	}
	return info
}

// run starts the cluster, runs the workload and the faults, and records the final state.
func (t *chaosRun) run(ctx context.Context) error {
	sys, err := t.open(ctx)
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("interrupted before the cluster was ready: %w", err)
	}
	if err != nil {
		return err
	}
	err = t.runOn(ctx, sys)
	return errors.Join(err, sys.close())
}

// runOn is the part of run during which the cluster is up.
func (t *chaosRun) runOn(ctx context.Context, sys system) error {
	closeNodes, err := t.dialNodes(sys)
	if err != nil {
		return err
	}
	defer closeNodes()
	if err := t.await(ctx); err != nil {
		return err
	}

	closeWatched, err := t.startWatchers(sys.Endpoints())
	if err != nil {
		return err
	}
	defer closeWatched()
	if err := t.startHolders(sys); err != nil {
		return errors.Join(err, t.processes.stop())
	}

	poll(ctx, startTimeout, t.processes.started) // the faults would otherwise miss a program that starts slowly
	var failed error
	if t.command != nil {
		failed = t.testService(ctx, sys)
	} else {
		failed = t.injectFaults(ctx, sys, t.retryTakeover)
	}

	t.interrupted = ctx.Err() != nil
	failed = errors.Join(failed, t.processes.stop())
	t.ledger.Close()
	if t.broken == "" { // a broken node may never report a digest
		t.recordFinalDigests(ctx, sys.Endpoints())
	}
	// An interrupted run is still checked.
	t.recordFinalState(context.WithoutCancel(ctx), sys.Endpoints())
	return failed
}

// dialNodes opens a direct connection to each node.
func (t *chaosRun) dialNodes(sys system) (closeAll func(), err error) {
	var stores []*workload.Direct
	closeAll = func() {
		for _, store := range stores {
			_ = store.Close()
		}
	}
	for i, addr := range sys.Endpoints() {
		store, err := workload.NewDirect(addr, nil)
		if err != nil {
			closeAll()
			return nil, err
		}
		stores = append(stores, store)
		t.direct = append(t.direct, workload.Endpoint{Node: fmt.Sprintf("n%d", i+1), Store: store})
	}
	return closeAll, nil
}

// Timeouts for a new cluster to become ready. With --broken, some nodes may never be; the checkers
// report that.
const (
	startTimeout  = 60 * time.Second
	brokenTimeout = 5 * time.Second
)

// await waits until every node serves requests.
func (t *chaosRun) await(ctx context.Context) error {
	timeout := startTimeout
	if t.broken != "" {
		timeout = brokenTimeout
	}
	var served []history.Recovery
	sink := &probeSink{Recorder: t.recorder, add: func(r history.Recovery) { served = append(served, r) }}
	workload.Probe(ctx, workload.ProbeOptions{
		Endpoints: t.direct,
		Prefix:    keyPrefix + "start/",
		Now:       t.now,
		Healed:    t.now(),
		Timeout:   timeout,
		Sink:      sink,
	})
	if ctx.Err() != nil {
		return fmt.Errorf("interrupted before the cluster was ready: %w", context.Cause(ctx))
	}

	for _, r := range served {
		if r.Served < 0 && t.broken == "" {
			return fmt.Errorf("%s was not ready within %v of starting", r.Node, timeout)
		}
	}
	return nil
}

// probeSink keeps the startup probe's recoveries out of the history.
type probeSink struct {
	*history.Recorder
	mu  sync.Mutex
	add func(history.Recovery)
}

// AddRecovery passes r to s.add.
func (s *probeSink) AddRecovery(r history.Recovery) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.add(r)
}

// underLoad runs the clients and the faults until the schedule is complete.
func (t *chaosRun) underLoad(ctx context.Context, sys system) error {
	load, stop := context.WithCancel(context.WithoutCancel(ctx))
	var all sync.WaitGroup
	defer all.Wait()
	defer stop()

	all.Go(func() {
		workload.Clients(load, workload.ClientOptions{
			Seed:      t.seed,
			Clients:   t.clients,
			Keys:      t.keys,
			Prefix:    keyPrefix,
			Endpoints: t.direct,
			Now:       t.now,
			Pause:     t.pause,
			Rotate:    20 * time.Second,
			Sink:      t.recorder,
		})
	})
	if len(t.runConfig.workloadArgs) == 0 && t.holders > 0 {
		all.Go(func() {
			workload.Administer(load, workload.AdministerOptions{
				Seed:      t.seed,
				Keys:      heldKeys(),
				Endpoints: t.direct,
				Now:       t.now,
				Sink:      t.recorder,
			})
		})
	}

	all.Go(func() {
		workload.Canary(load, workload.CanaryOptions{
			Dial:   func() (*client.Client, error) { return client.Dial(sys.Endpoints()) },
			Prefix: keyPrefix + "canary/",
			TTL:    workload.CanaryTTL,
			Length: t.schedule.SlowUntil(),
			Now:    t.now,
			Sink:   t.recorder,
		})
	})
	all.Go(func() { t.watchDigests(load, sys.Endpoints()) })
	all.Go(func() { sys.operator.Run(load) })

	until := t.now() + t.schedule.Time
	err := nemesis.Run(ctx, t.schedule, target{sys, t.processes}, nemesis.Hooks{
		Now:    t.now,
		Healed: t.measure,
		Fault: func(f history.Fault) {
			t.recorder.AddFault(f)
			t.printProgress(until, f.Kind+" "+strings.Join(f.Targets, ","))
		},
	})
	if err == nil {
		poll(ctx, t.recovery, t.hasEvidence)
	}
	return err
}

func (t *chaosRun) printProgress(until time.Duration, fault string) {
	fmt.Fprintf(t.out, "%v left · %s\n", max(0, until-t.now()).Round(time.Second), fault)
}

// hasEvidence reports whether the built-in clients and holders have produced the evidence that a
// short run on a slow machine may lack: a stale read, and writes by two owners of a key.
func (t *chaosRun) hasEvidence() bool {
	run := t.recorder.Run()
	hasStaleRead := slices.ContainsFunc(run.Ops, func(op history.Op) bool {
		return op.Kind == history.GetStale && op.Outcome == history.OK
	})
	if t.clients > 0 && !hasStaleRead {
		return false
	}
	builtInHoldersContend := t.holders >= 2 && len(t.workloadArgs) == 0
	return !builtInHoldersContend || writerChanged(run.Writes)
}

// writerChanged reports whether the resource has accepted writes to one key from two holders.
func writerChanged(writes []history.Write) bool {
	lastWriter := map[string]string{}
	for _, w := range writes {
		if !w.Accepted {
			continue
		}
		if last := lastWriter[w.Key]; last != "" && last != w.Holder {
			return true
		}
		lastWriter[w.Key] = w.Holder
	}
	return false
}

// measure records each node's recovery time after a phase.
func (t *chaosRun) measure(ctx context.Context, healed time.Duration) {
	workload.Probe(ctx, workload.ProbeOptions{
		Endpoints: t.direct,
		Prefix:    fmt.Sprintf("%sprobe/%d/", keyPrefix, healed),
		Now:       t.now,
		Healed:    healed,
		Timeout:   t.recovery,
		Sink:      t.recorder,
	})
}

// startHolders starts the built-in holders or the user's workload.
func (t *chaosRun) startHolders(sys system) error {
	for _, dir := range []string{"holders", "resource"} {
		if err := os.MkdirAll(filepath.Join(t.dir, dir), 0o755); err != nil {
			return err
		}
	}
	for n := range t.holders {
		p, err := t.holderSpec(n, sys)
		if err != nil {
			return err
		}
		if err := t.processes.start(p); err != nil {
			return err
		}
	}
	return nil
}
