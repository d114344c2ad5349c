package tenants

import (
	"context"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file is the mixed phase of the benchmark, which measures what a deployment does to requests. While clients send
// requests of every kind (see [load]), it restarts each replica of a service, and then adds a replica. Both make
// tenants move. A proxy waits only so long for a moving tenant's requests, and then "cuts" them, so that they fail.
//
// Two services run side by side. In one, the proxy tells the application to stop a tenant with a callback. The
// other has no callbacks, so after a cut the proxy gives the application a grace period before the tenant moves.
//
// results.record adds a figure to the report, results.require sets its target, and results.check does both.

// The targets of a deployment.
const (
	delayMax      = time.Second      // for a short request
	delayAtCutMax = 3 * time.Second  // for a short request that has to wait for the grace period
	shutdownMax   = 30 * time.Second // from SIGTERM to a proxy's exit; Kubernetes' default limit
	imbalanceMax  = 20               // percent of the mean, after settleTime
	settleTime    = time.Minute
)

// mixedPhase measures what requests of every kind notice of a deployment.
func (s *Suite) mixedPhase(ctx context.Context) error {
	return s.runTrial(ctx, nil, (*trial).mixed)
}

func (t *trial) mixed(ctx context.Context) error {
	loads, err := t.newLoads(ctx, short, long, longPolls, streams, webSockets, overlapping)
	if err != nil {
		return err
	}
	var deployments []*deployment
	for _, l := range loads {
		deployments = append(deployments, &deployment{load: l})
	}

	err = underLoad(ctx, loads, func() error {
		return each(len(deployments), func(i int) error { return deployments[i].run(ctx) })
	})
	if err != nil {
		return err
	}

	for _, d := range deployments {
		d.checkCuts(&t.results)
		d.checkReplicas(&t.results)
		d.checkDelays(&t.results)
	}
	return nil
}

// deployment is a rolling restart of one service, followed by a scale-out.
type deployment struct {
	*load
	longestShutdown time.Duration
	cleanExits      int
	// These say how unevenly the tenants were spread after each step; see [deployment.settle].
	restartImbalance, scaleOutImbalance float64
}

func (d *deployment) run(ctx context.Context) (err error) {
	for i := range replicas {
		if err := d.restart(ctx, i); err != nil {
			return err
		}
	}
	d.restartImbalance, err = d.settle(ctx)
	if err != nil {
		return err
	}
	d.service.trial.logf("%s: scaling out", d.service.mode)
	if err := d.service.startReplica(ctx, replicas); err != nil { // the first unused index
		return err
	}
	d.scaleOutImbalance, err = d.settle(ctx)
	return err
}

// restart shuts replica i down, records how that went, and starts it again.
func (d *deployment) restart(ctx context.Context, i int) error {
	proxy := d.service.proxies[i]
	d.service.trial.logf("%s: SIGTERM", proxy)
	began := time.Now()
	// Wait beyond the target, to measure by how much it is missed.
	if err := proxy.Stop(2 * shutdownMax); err != nil {
		return err
	}
	d.longestShutdown = max(d.longestShutdown, time.Since(began))
	d.service.trial.logf("%s: %s", proxy, proxy.ExitReason())
	if proxy.ExitCode() == 0 {
		d.cleanExits++
	}
	return d.service.startReplica(ctx, i)
}

// settle waits for settleTime, and returns the largest deviation of a replica's keys from the mean,
// in percent.
func (d *deployment) settle(ctx context.Context) (float64, error) {
	wakeup.Sleep(ctx, settleTime)
	counts, err := d.service.keys(ctx)
	if err != nil {
		return 0, err
	}
	d.service.trial.logf("%s: keys per replica: %v", d.service.mode, counts)
	// Compute the mean from the number of tenants, not from counts. Otherwise, a service that has lost all its
	// keys would look balanced.
	mean := float64(d.tenants()) / float64(len(counts))
	deviation := max(slices.Max(counts)-mean, mean-slices.Min(counts))
	return 100 * deviation / mean, nil
}

// checkCuts reports the failed requests of each kind. Long polls, WebSockets and overlapping requests can keep a
// tenant busy for longer than a proxy waits, so their cuts have no target.
func (d *deployment) checkCuts(r *results) {
	for _, k := range d.kinds {
		name := d.figure(string(k))
		requests := d.history.of(k)
		r.recordCompleted(name, requests)
		switch k {
		case short:
			r.check(name+" failed", requests.count(outcome.failed), atMost(0))
		case long, streams:
			r.check(name+" cut", requests.count(outcome.cut), atMost(0))
		case longPolls, webSockets, overlapping:
			r.record(name+" cut", requests.count(outcome.cut))
		}
	}
	truncated := d.history.count(outcome.truncated)
	r.check(d.figure("incomplete responses that looked like a success"), truncated, atMost(0))
}

// recordCompleted reports how many of the requests have completed. Too few mean that the load has not really run.
func (r *results) recordCompleted(name string, requests history) {
	completed := requests.count(outcome.completed)
	r.record(name+" completed", completed)
	r.sanityCheck(name+" completed", completed, atLeast(tenantsPerKind))
}

// checkDelays reports the slowest short request. Without callbacks, a cut makes the tenant's other requests wait for
// the grace period. So the short requests around a cut are reported separately, with a more generous target.
func (d *deployment) checkDelays(r *results) {
	requests := d.history.of(short)
	if d.service.mode == withoutCallbacks {
		cuts := d.history.where(outcome.cut)
		atCut := requests.where(func(o outcome) bool { return o.atCut(cuts) })
		requests = requests.where(func(o outcome) bool { return !o.atCut(cuts) })
		r.checkLongest(d.figure("longest short request near a cut, seconds"), atCut, delayAtCutMax)
	}
	r.checkLongest(d.figure("longest short request, seconds"), requests, delayMax)
}

// checkLongest reports the longest of the requests, with bound as its target. No requests count as a missed target.
func (r *results) checkLongest(name string, requests history, bound time.Duration) {
	if len(requests) > 0 {
		r.record(name, requests.longestSeconds())
	}
	r.require(name, atMost(bound.Seconds()))
}

// checkReplicas reports the balance and the shutdowns.
func (d *deployment) checkReplicas(r *results) {
	balanced := atMost(imbalanceMax)
	inTime := below(shutdownMax.Seconds())
	r.check(d.figure("imbalance 60 s after the restart, %"), d.restartImbalance, balanced)
	r.check(d.figure("imbalance 60 s after the scale-out, %"), d.scaleOutImbalance, balanced)
	r.check(d.figure("shutdowns with exit code 0"), float64(d.cleanExits), atLeast(replicas))
	r.check(d.figure("longest shutdown, seconds"), d.longestShutdown.Seconds(), inTime)
}
