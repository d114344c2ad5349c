package main

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// outageTimer reports when the cluster has been silent for too long, so that users can distinguish
// an outage from an idle cluster.
type outageTimer struct {
	report func()

	mu       sync.Mutex
	timer    *time.Timer   // nil while it is stopped
	reported chan struct{} // closed after report has returned
}

// start schedules report, unless it is already scheduled.
func (t *outageTimer) start(after time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.timer != nil {
		return
	}
	reported := make(chan struct{})
	t.reported = reported
	t.timer = time.AfterFunc(after, func() {
		defer close(reported)
		t.report()
	})
}

// stop returns whether an outage was reported. A report in progress is finished first.
func (t *outageTimer) stop() (reported bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.timer == nil {
		return false
	}
	reported = !t.timer.Stop()
	if reported {
		<-t.reported
	}
	t.timer = nil
	return reported
}

// waitingClient wraps a client that waits for a key. It reports an outage after 5s without a
// response, or after --timeout if that is set.
type waitingClient struct {
	clusterClient
	timeout time.Duration
	outage  outageTimer
	print   func(format string, args ...any)
	// noCluster reports the first call that failed at once.
	noCluster sync.Once

	mu sync.Mutex // lock --slots waits for several keys at once
	// rejected is the code of the WRONG_CLUSTER or ROLLED_BACK error that was printed last.
	rejected lease.Code
}

func (a *app) newWaitingClient(c clusterClient, key string, print func(format string, args ...any)) *waitingClient {
	w := &waitingClient{clusterClient: c, timeout: a.timeoutOr(5 * time.Second), print: print}
	w.outage.report = func() {
		print("waiting for %q: the cluster has not responded for %s (tried %s)",
			key, roundedDuration(w.timeout), strings.Join(a.endpoints, ", "))
	}
	return w
}

// Acquire implements [lease.Store].
func (w *waitingClient) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	caller := req.OnAttempt
	req.OnAttempt = func(err error) {
		w.observe(err)
		if caller != nil {
			caller(err)
		}
	}
	w.outage.start(w.timeout)
	result, err := w.clusterClient.Acquire(ctx, req)
	if ctx.Err() == nil && wire.IsNoCluster(err) {
		w.noCluster.Do(func() { w.print("%v; retrying", err) })
	}
	w.observe(asUnknownOutcome(err))
	return result, err
}

// observe is called with the result of each attempt.
func (w *waitingClient) observe(err error) {
	if code := lease.CodeOf(err); code == lease.CodeWrongCluster || code == lease.CodeRolledBack {
		w.outage.stop() // a rejection is a response
		w.mu.Lock()
		changed := code != w.rejected
		w.rejected = code
		w.mu.Unlock()
		if changed {
			w.print("%v", err)
		}
		return
	}
	if isUnavailable(err) {
		w.outage.start(w.timeout)
		return
	}
	wasReported := w.outage.stop()
	if wasReported {
		w.print("the cluster is available again")
	}
}
