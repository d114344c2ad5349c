package main

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// A command that waits, such as lock or watch, prints nothing while nothing happens, and its client retries
// silently. The types in this file tell the user if the reason for the silence is that the cluster is down.

// outageTimer calls report once the cluster has been silent for too long. Start it when a response is due, and
// stop it when one arrives.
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

// stop cancels the timer, and returns whether it had already reported an outage. It waits for a report in
// progress.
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
	// printNoCluster prints only the first error that says that no cluster is running at the endpoints.
	printNoCluster sync.Once

	mu sync.Mutex // lock --slots waits for several keys at once
	// lastRejection is the code of the WRONG_CLUSTER or ROLLED_BACK error that was printed last.
	lastRejection lease.Code
}

func (a *app) newWaitingClient(c clusterClient, key string, print func(format string, args ...any)) *waitingClient {
	w := &waitingClient{clusterClient: c, timeout: a.timeoutOr(5 * time.Second), print: print}
	w.outage.report = func() {
		print("waiting for %q: the cluster has not responded for %s (tried %s)",
			key, roundedDuration(w.timeout), strings.Join(a.endpoints, ", "))
	}
	return w
}

// Acquire implements [lease.Store]. A waiting acquire is a series of attempts inside the wrapped client, which
// passes the result of each to req.OnAttempt.
func (w *waitingClient) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	callersHook := req.OnAttempt
	req.OnAttempt = func(err error) {
		w.observe(err)
		if callersHook != nil {
			callersHook(err)
		}
	}
	w.outage.start(w.timeout)
	result, err := w.clusterClient.Acquire(ctx, req)
	if ctx.Err() == nil && wire.IsNoCluster(err) {
		w.printNoCluster.Do(func() { w.print("%v; retrying", err) })
	}
	w.observe(asUnknownOutcome(err))
	return result, err
}

// observe starts or stops the outage timer, according to the result of an attempt.
func (w *waitingClient) observe(err error) {
	// These codes mean that the nodes belong to another cluster, or have lost data that this client has seen. That
	// is not an outage, but the user has to know. Print it once, not for every attempt.
	if code := lease.CodeOf(err); code == lease.CodeWrongCluster || code == lease.CodeRolledBack {
		w.outage.stop() // a rejection is a response
		w.mu.Lock()
		changed := code != w.lastRejection
		w.lastRejection = code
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
