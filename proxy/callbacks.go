package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/proxy/internal/app"
	"github.com/leasenode/leasenode/proxy/internal/health"
)

const (
	// maxCallbacks limits the concurrent start callbacks, and separately the stop callbacks.
	maxCallbacks = 256
	// slowCallback is how long a callback may take before a warning is logged. Callbacks have no timeout: if the proxy
	// gave up and released the key, the application could still be using it.
	slowCallback = time.Second

	// The delay between the attempts at a stop callback doubles within this range.
	minStopBackoff = 100 * time.Millisecond
	maxStopBackoff = 5 * time.Second
)

var errCallbackStatus = errors.New("status")

// callStart waits for one of the maxCallbacks slots, and sends the start callback. It does not retry.
func (inst *instance) callStart(ctx context.Context, l *holder.Lease, t *tenant) error {
	select {
	case inst.startSlots <- struct{}{}:
		defer inst.startSlots.release()
	case <-ctx.Done():
	}
	if err := cmp.Or(context.Cause(ctx), context.Cause(inst.alive), l.Check()); err != nil {
		return err
	}

	// If the application crashes now, the keys in this set go into quarantine: no replica serves them for a while.
	inst.starting.Store(t, nil)
	defer inst.starting.Delete(t)
	err := inst.sendCallback("start", t, inst.server)
	if errors.Is(err, httponce.ErrMaybeExecuted) {
		// The connection broke. The application may have started the key, or crashed on it.
		inst.callStop(t)
		inst.ensureQuarantined(ctx, t)
	}
	if err == nil || errors.Is(err, ondemand.ErrRefused) {
		return err
	}
	// Use %v instead of %w. If the result matched ErrMaybeExecuted, the client would be told that its request may have
	// been executed, although only the callback was sent.
	return fmt.Errorf("%w: %v", errStartFailed, err)
}

// ensureQuarantined puts a starting key in quarantine before it is released, so that it does not crash the next
// replica too.
func (inst *instance) ensureQuarantined(ctx context.Context, t *tenant) {
	if inst.ended() {
		// [instance.retireWhenEnded] quarantines the suspects. Wait for it.
		<-inst.retirement.quarantined
	} else {
		// The application is still running, so only one of its workers has crashed.
		inst.quarantine.impose(ctx, []string{t.key})
	}
}

// callStop sends the stop callback until it succeeds, or the application is gone.
//
// A fault that keeps the tenant from being served can fail its stop callback too. The application then gets as much time
// as after a fence, and the key moves.
func (inst *instance) callStop(t *tenant) {
	backoff := minStopBackoff
	giveUpAt := inst.now() + inst.TTL - inst.margin()
	for !inst.ended() {
		err := inst.attemptStop(t, inst.server) // reaches only the process that has started the key
		if err == nil {
			return
		}
		verdict := inst.health.current.Load().Verdict
		explained := (verdict.Evacuates && verdict.Reason.Has(health.Work)) || t.databaseFailure().Err() != nil
		received := errors.Is(err, errCallbackStatus) || errors.Is(err, httponce.ErrMaybeExecuted)
		if explained && received && inst.now() >= giveUpAt {
			inst.Log.Error("releasing a key whose stop callback fails, because this replica cannot serve it",
				"key", inst.leaseKey(t.key))
			return
		}
		_ = inst.awaitRetry(backoff) // if the instance has retired, it has also ended, which stops the loop
		backoff = min(2*backoff, maxStopBackoff)
	}
	inst.callStopAfterEnd(t, backoff)
}

// callStopAfterEnd sends the stop callback of an instance that has ended, because the application may only have hung,
// and still have the key. It stops retrying when the instance has retired, which leaves the lease to expire.
//
// The callback reaches whichever process now listens on the port, so a restarted application may acknowledge it while
// the old process still uses the key. That is safe, because the key is abandoned, so no release follows.
func (inst *instance) callStopAfterEnd(t *tenant, backoff time.Duration) {
	// Before each attempt, wait until the application is healthy again. Give up if it is gone.
	for run := inst.server.Run(); run.AwaitHealthy(run.Present()); {
		if err := inst.attemptStop(t, run.AnyServer()); err == nil {
			return
		}
		retired := inst.awaitRetry(backoff)
		if retired {
			return
		}
		backoff = min(2*backoff, maxStopBackoff)
	}
}

// attemptStop sends one stop callback. It returns nil if that succeeds, or if the application is gone.
func (inst *instance) attemptStop(t *tenant, via *app.Server) error {
	inst.stopSlots.acquire()
	err := inst.sendCallback("stop", t, via)
	inst.stopSlots.release()
	if err == nil || via.Run().Present().Err() != nil {
		return nil
	}
	inst.Log.Warn("key is not released until its stop callback succeeds", "key", inst.leaseKey(t.key), "error", err)
	return err
}

// awaitRetry waits for backoff, unless the application exits or the instance retires first.
func (inst *instance) awaitRetry(backoff time.Duration) (retired bool) {
	select {
	case <-time.After(backoff):
	case <-inst.server.Run().Present().Done():
	case <-inst.retirement.done:
		return true
	}
	return false
}

// eventHeader returns the header of a callback, or of the request for an alarm.
func (t *tenant) eventHeader(event string) http.Header {
	header := t.header.Clone()
	header.Set(eventHeader, event)
	return header
}

// sendCallback sends one callback for the event "start" or "stop". It returns nil for a 2xx response.
func (inst *instance) sendCallback(event string, t *tenant, via *app.Server) error {
	slow := time.AfterFunc(slowCallback, func() {
		inst.Log.Warn("key is unavailable until its callback responds", "key", inst.leaseKey(t.key), "event", event)
	})
	defer slow.Stop()

	began := inst.now()
	status, err := via.Notify(via.Run().Present(), inst.Callback, t.eventHeader(event))
	if duration := inst.now() - began; duration >= slowCallback {
		inst.Log.Warn("slow callback has ended",
			"key", inst.leaseKey(t.key), "event", event, "duration", duration.Round(time.Millisecond))
	}

	switch {
	case err != nil:
		return err
	case status/100 == 2:
		return nil
	case event == "start" && status/100 == 4:
		return refusedError{status}
	default:
		return fmt.Errorf("POST %s: %w %d", inst.Callback, errCallbackStatus, status)
	}
}
