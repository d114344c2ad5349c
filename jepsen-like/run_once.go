package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

// This file executes a run, and records its history for the checkers. The steps are:
//
//   - Start the cluster, and wait until every node serves requests.
//   - Start the watchers, which record every change, and the holders.
//   - Inject the faults. injectFaults, in takeover.go, first disturbs the cluster, and then the holder that owns a
//     key, for example by pausing it.
//   - Stop the holders, and record the cluster's final state.

// holderKeys is how many keys the holders of a run contend for.
const holderKeys = 3

// keyPrefix starts the keys that the harness chooses.
const keyPrefix = "chaos/"

// chaosRun is one execution of a runConfig.
type chaosRun struct {
	runConfig           // the flags, and the schedule of faults
	out       io.Writer // for the progress
	dir       string

	now             func() time.Duration // the harness clock: the time since the run began
	recorder        *history.Recorder
	ledger          *workload.Ledger    // turns the holders' reports into entries of the history
	processes       *holderSet          // the holders
	nodeClients     []workload.Endpoint // one for each node; they neither retry nor fail over
	watchers        *workload.Watchers
	finalRead       time.Duration // when the read of the final records began
	warnings        []string      // problems other than violations
	interrupted     bool          // a signal has ended the run early
	workloadStarted bool          // the run got past its setup, so its history is worth checking
	keyIsImplied    atomic.Bool   // a report has named no key
}

// result is the outcome of a run, before checking.
type result struct {
	run             history.Run
	warnings        []string
	interrupted     bool
	workloadStarted bool // the run got past its setup, so its history is worth checking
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
	t.processes = &holderSet{now: t.now, sink: recorder, ledger: t.ledger}
	began := time.Now()
	err = t.run(ctx)
	recorder.SetInfo(t.info(began))
	err = errors.Join(err, recorder.Err(), file.Close())
	return result{
		run:             recorder.Run(),
		warnings:        t.warnings,
		interrupted:     t.interrupted,
		workloadStarted: t.workloadStarted,
	}, err
}

// info returns the run's metadata, including the flags that are needed to check it again later.
func (t *chaosRun) info(began time.Time) history.Info {
	info := history.Info{
		Name:      "chaos",
		Seed:      int64(t.seed),
		Began:     began,
		Length:    t.now(),
		FinalRead: t.finalRead,
		Options:   map[string]string{optionNode: t.node, optionRerun: t.rerun, optionRecovery: t.recovery.String()},
	}
	info.Options[optionClients] = fmt.Sprint(t.clients)
	info.Options[optionHolders] = fmt.Sprint(t.holders)
	info.Options[optionLoad] = fmt.Sprint(t.testsLoad())
	info.Options[optionSnapshots] = fmt.Sprint(t.testsSnapshots())
	if t.broken != "" {
		info.Options[optionBroken] = t.broken
	}
	if len(t.omitted) > 0 {
		info.Options[optionOmitted] = omittedText(t.omitted)
	}
	if t.hasWorkload() {
		info.Options[optionWorkload] = t.workloadCommand
	}
	if t.hasService() {
		info.Options[optionService] = strings.Join(t.command, " ")
	}

	for _, node := range t.nodeClients {
		info.Nodes = append(info.Nodes, node.Node)
	}
	return info
}

// run starts the cluster, runs the workload and the faults, and records the final state.
func (t *chaosRun) run(ctx context.Context) error {
	sys, err := t.startCluster(ctx)
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("interrupted before the cluster was ready: %w", err)
	}
	if err != nil {
		return err
	}
	err = t.runOn(ctx, sys)
	return errors.Join(err, sys.close())
}

// runOn is the part of [chaosRun.run] during which the cluster is up.
func (t *chaosRun) runOn(ctx context.Context, sys system) error {
	closeNodes, err := t.dialNodes(sys)
	if err != nil {
		return err
	}
	defer closeNodes()
	if err := t.awaitNodes(ctx); err != nil {
		return err
	}

	closeWatched, err := t.startWatchers(sys.Endpoints())
	if err != nil {
		return err
	}
	defer closeWatched()
	if err := t.startHolders(ctx, sys); err != nil {
		return errors.Join(err, t.processes.stop())
	}

	var runErr error
	if t.hasService() {
		runErr = t.testService(ctx, sys)
	} else {
		runErr = t.injectFaults(ctx, sys, t.retryTakeover)
	}

	t.interrupted = ctx.Err() != nil
	runErr = errors.Join(runErr, t.processes.stop())
	if err := t.checkImpliedKey(ctx, sys); err != nil { // again, because the workload may have acquired another
		t.workloadStarted = false // its history mixes the epochs of several keys
		runErr = err
	}
	t.warnings = append(t.warnings, t.processes.notes...)
	t.ledger.Close()
	if t.broken == "" { // a node with an injected bug may never report a digest
		t.recordFinalDigests(ctx, sys.Endpoints())
	}
	// An interrupted run is still checked.
	t.recordFinalState(context.WithoutCancel(ctx), sys.Endpoints())
	return runErr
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
		t.nodeClients = append(t.nodeClients, workload.Endpoint{Node: fmt.Sprintf("n%d", i+1), Store: store})
	}
	return closeAll, nil
}

// Timeouts for a new cluster to become ready. With --broken, some nodes may never be; the checkers
// report that. The same limit then applies to the waits for evidence.
const (
	startTimeout  = 60 * time.Second
	brokenTimeout = 5 * time.Second
)

// awaitNodes waits until every node serves requests.
func (t *chaosRun) awaitNodes(ctx context.Context) error {
	timeout := startTimeout
	if t.broken != "" {
		timeout = brokenTimeout
	}
	// This is the probe that also measures recovery from faults. Its result has a negative time for a node that
	// never served.
	var served []history.Recovery
	sink := &probeSink{Recorder: t.recorder, onResult: func(r history.Recovery) { served = append(served, r) }}
	workload.Probe(ctx, workload.ProbeOptions{
		Endpoints: t.nodeClients,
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

// probeSink records a probe's operations, but passes its results to onResult. At startup, there was no fault, so
// they must not appear in the history as recoveries.
type probeSink struct {
	*history.Recorder
	mu       sync.Mutex
	onResult func(history.Recovery)
}

// AddRecovery passes r to s.onResult.
func (s *probeSink) AddRecovery(r history.Recovery) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.onResult(r)
}

// startHolders starts the built-in holders or the user's workload.
func (t *chaosRun) startHolders(ctx context.Context, sys system) error {
	t.processes.key = sync.OnceValue(func() string {
		t.keyIsImplied.Store(true)
		key, _ := t.findWorkloadKey(ctx, sys) // checkImpliedKey reports the error
		return key
	})
	for _, dir := range []string{"holders", "resource"} {
		if err := os.MkdirAll(filepath.Join(t.dir, dir), 0o755); err != nil {
			return err
		}
	}
	for n := range t.holders {
		spec, err := t.holderSpec(n, sys)
		if err != nil {
			return err
		}
		if err := t.processes.start(spec); err != nil {
			return err
		}
	}
	if t.hasWorkload() {
		return cmp.Or(t.awaitReport(ctx), t.checkImpliedKey(ctx, sys))
	}
	return nil
}

// checkImpliedKey fails if a report has named no key, and could mean several.
func (t *chaosRun) checkImpliedKey(ctx context.Context, sys system) error {
	if !t.keyIsImplied.Load() {
		return nil
	}
	_, err := t.findWorkloadKey(ctx, sys)
	return err
}

// reportHelp says what a workload must print.
const reportHelp = `For each action, the leader must print and flush a line with its epoch on standard output, such as
  wrote 7
Under "leasenode lock", that is: echo "wrote $LEASENODE_EPOCH"`

// quietStart is how long a workload may be silent before the user is told what the harness is waiting for.
const quietStart = 2 * time.Second

// awaitReport waits until any instance of the workload has reported. Standbys print nothing, so it cannot wait for
// all. Nor does a lease without a report prove a mistake: a program may start slowly after acquiring it.
func (t *chaosRun) awaitReport(ctx context.Context) error {
	settled := func() bool { return t.ledger.HasReports() || t.processes.allExited() }
	if !poll(ctx, min(quietStart, t.recovery), settled) && ctx.Err() == nil {
		fmt.Fprintf(t.out, "waiting up to %v for the workload to print a line such as \"wrote 7\"\n", t.recovery)
		poll(ctx, t.recovery-quietStart, settled)
	}
	switch {
	case t.ledger.HasReports():
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("interrupted before the workload reported: %w", context.Cause(ctx))
	case t.processes.allExited():
		return fmt.Errorf("the workload exited without a report. %s", reportHelp)
	default:
		return fmt.Errorf("the workload printed no report within %v (--recovery). %s", t.recovery, reportHelp)
	}
}
