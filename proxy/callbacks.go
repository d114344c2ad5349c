package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/internal/tenantdb"
	"github.com/leasenode/leasenode/proxy/internal/core"
)

// This file starts and stops keys. Package ondemand calls three hooks for each key: startKey after it has acquired
// the lease, watchKey while it holds the lease, and stopKey before it releases the lease. With --callback, the hooks
// notify the application by a POST request, which is called a callback.
//
// The hooks are methods of the [instance], which is one life of the application. inst.app outlasts restarts: its
// context inst.app.present ends only when the application is gone for good. An instance can end during any hook, in
// these stages:
//
//	inst.alive ends          The application has crashed, restarted or hung. inst.ended() is true from now on.
//	inst.releasable closes   Keys suspected of causing the crash are in "quarantine": nobody serves them for a while.
//	inst.retired closes      The instance has released its leases, or has left them to expire.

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

var errShuttingDown = errors.New("the replica is shutting down, and no other has taken the key")

// tenant is the proxy's state for a key that it owns. Each new epoch of the key gets a new tenant.
type tenant struct {
	key          string             // without the service's prefix
	header       http.Header        // added to each of its requests and callbacks
	database     *tenantdb.Database // nil without --sqlite
	unknownToApp chan struct{}      // a request signals it if the application does not know the key (421)
	stopped      atomic.Bool        // the stop callback has begun, so requests must fail

	// A "cut" closes a connection to the application in the middle of a response. The application may react by
	// saving the key's state, so stopKey waits for a grace period after the latest cut. These are monotonic times.
	cutAt       atomic.Int64 // when a connection last ended without a complete response
	socketCutAt atomic.Int64 // the same, for WebSockets only
}

func (t *tenant) cuts() core.Cuts {
	return core.Cuts{Any: time.Duration(t.cutAt.Load()), WebSocket: time.Duration(t.socketCutAt.Load())}
}

// startKey prepares a newly acquired key for requests: it opens the database and sends the start
// callback. It is the replica's Start hook.
func (inst *instance) startKey(ctx context.Context, l *holder.Lease, t *tenant) error {
	t.key = strings.TrimPrefix(l.Key(), inst.Service+"/")
	t.header = tenantHeader(t.key, l)
	t.unknownToApp = make(chan struct{}, 1)
	t.cutAt.Store(int64(core.LongAgo))
	t.socketCutAt.Store(int64(core.LongAgo))

	if !inst.state.load().StartsKeys() {
		return errShuttingDown
	}
	if err := cmp.Or(context.Cause(inst.alive), inst.quarantine.check(t.key)); err != nil {
		return err
	}

	if inst.databases != nil {
		// ctx has a timeout of 30 s, which is too short to download a large database. Allow the start to take as
		// long as the lease is held.
		ctx = l.Context()
	}
	if err := inst.openDatabase(ctx, l, t); err != nil {
		return err
	}
	if inst.Callback != "" {
		if err := inst.callStart(ctx, l, t); err != nil {
			inst.closeDatabase(ctx, t)
			return err
		}
	}
	inst.openKeys.Add(1)
	return nil
}

// stopKey returns when the application has finished with a key, so that the key can be released. It is
// the replica's Stop hook.
//
// An application with callbacks confirms that it has finished. Any other gets a grace period if one of
// the key's connections was cut recently.
func (inst *instance) stopKey(_ context.Context, l *holder.Lease, t *tenant) error {
	// A shutdown must report the keys that lose their lease before the application has finished with them. Count
	// this key if that happens while this function runs.
	unbind := context.AfterFunc(l.Context(), func() {
		if !inst.ended() && inst.state.load().Phase() >= core.Draining {
			inst.fencedKeys.Add(1)
		}
	})
	defer unbind()

	now := inst.now()
	releaseAt := inst.state.load().ReleaseAt(t.cuts(), now)
	if inst.Callback != "" {
		inst.callStop(t)
	} else if now < releaseAt {
		await(inst.alive, time.After(releaseAt-now))
	}

	// If the application has ended first, the key stays in openKeys, and a shutdown reports it as not handed over.
	if !inst.ended() {
		inst.openKeys.Add(-1)
	}
	inst.closeDatabase(l.Context(), t)
	return nil
}

// watchKey is the replica's Work hook, whose ctx ends when the key is stopping or fenced. It fails earlier if the
// application has forgotten the key or the database has failed. The key must then start again, at a new epoch. After an
// orderly stop (ErrStopping), it leaves the stop callback to stopKey().
func (inst *instance) watchKey(ctx context.Context, l *holder.Lease, t *tenant) error {
	select {
	case <-t.unknownToApp:
		return errUnknownKey
	case <-t.databaseFailure().Done():
		return context.Cause(t.databaseFailure())
	case <-ctx.Done():
	}
	if inst.Callback == "" || errors.Is(context.Cause(ctx), ondemand.ErrStopping) {
		return nil
	}
	return inst.stopAtFence(ctx, l, t)
}

// stopAtFence sends the stop callback for a fenced key, because the application cannot see the fence for itself. A
// fenced lease becomes valid again if a late renewal succeeds, but the application has dropped the key by then. So
// stopAtFence also releases the lease, and the key's next request starts a new epoch.
func (inst *instance) stopAtFence(fenced context.Context, l *holder.Lease, t *tenant) error {
	inst.callStop(t)
	inst.closeDatabase(fenced, t)
	return l.Release(inst.alive)
}

// callStart waits for one of the maxCallbacks slots, and sends the start callback. It does not retry.
func (inst *instance) callStart(ctx context.Context, l *holder.Lease, t *tenant) error {
	select {
	case inst.startSlots <- struct{}{}:
		defer func() { <-inst.startSlots }()
	case <-ctx.Done():
	}
	if err := cmp.Or(context.Cause(ctx), l.Check()); err != nil {
		return err
	}

	// If the application crashes now, the keys in this set go into quarantine.
	inst.starting.Store(t, nil)
	defer inst.starting.Delete(t)
	err := inst.sendCallback("start", t, inst.upstream)
	if errors.Is(err, httponce.ErrMaybeExecuted) {
		// The connection broke, so the application may have started the key, or crashed on it. Stop the key in case it
		// has started, and put it in quarantine before it is released, so that it does not crash the next replica too.
		inst.callStop(t)
		if inst.ended() {
			<-inst.releasable // closed when [instance.retire] has imposed the quarantine
		} else { // only one of the application's workers has crashed
			inst.quarantine.impose(ctx, []string{t.key})
		}
	}
	if err == nil || errors.Is(err, ondemand.ErrRefused) {
		return err
	}
	// Use %v, because err may be ErrMaybeExecuted. That is true of the callback, but if it were wrapped, the client
	// would be told that its own request may have been executed.
	return fmt.Errorf("%w: %v", errStartFailed, err)
}

// callStop sends the stop callback until it succeeds. It gives up if the application is gone, or if
// the instance has been retired, which leaves the lease to expire. Only the first call for a tenant
// does anything.
func (inst *instance) callStop(t *tenant) {
	alreadyStopped := t.stopped.Swap(true)
	if alreadyStopped {
		return
	}

	for delay := minStopBackoff; ; delay = min(2*delay, maxStopBackoff) {
		via := inst.upstream
		endedBeforeAttempt := inst.ended()
		if endedBeforeAttempt {
			// The application may only have hung, and still have the key, so it must be told. But inst.upstream refuses
			// to connect once the instance has ended. Use inst.app.upstream, which reaches whichever process now
			// listens on the port. If that is a new process, its response proves nothing about the old one. This is
			// safe, because [guardedStore] blocks the release until the old one has exited.
			via = inst.app.upstream
			if !inst.app.awaitHealthy(inst.app.present) {
				return
			}
		}

		inst.stopSlots <- struct{}{}
		err := inst.sendCallback("stop", t, via)
		<-inst.stopSlots
		if err == nil || inst.app.present.Err() != nil {
			return
		}

		inst.Log.Warn("key is not released until its stop callback succeeds", "key", inst.Service+"/"+t.key, "error", err)
		select {
		case <-time.After(delay):
		case <-inst.app.present.Done():
		case <-inst.retired: // give up, but only after one attempt through inst.app.upstream
			if endedBeforeAttempt {
				return
			}
		}
	}
}

// sendCallback sends one callback for the event "start" or "stop". It returns nil for a 2xx response.
func (inst *instance) sendCallback(event string, t *tenant, via *upstream) error {
	r := inst.app.newRequest(http.MethodPost, inst.Callback)
	if inst.app.protocol.Load() == speaksGRPC {
		r = inst.app.grpcRequest(inst.Callback)
	}
	maps.Copy(r.Header, t.header)
	r.Header.Set(eventHeader, event)

	slow := time.AfterFunc(slowCallback, func() {
		inst.Log.Warn("key is unavailable until its callback responds", "key", inst.Service+"/"+t.key, "event", event)
	})
	defer slow.Stop()

	began := inst.now()
	status, err := inst.app.send(inst.app.present, via, r)
	if duration := inst.now() - began; duration >= slowCallback {
		inst.Log.Warn("slow callback has ended",
			"key", inst.Service+"/"+t.key, "event", event, "duration", duration.Round(time.Millisecond))
	}

	switch {
	case err != nil:
		return err
	case status/100 == 2:
		return nil
	case event == "start" && status/100 == 4:
		return refusedError{status}
	default:
		return fmt.Errorf("POST %s: status %d", inst.Callback, status)
	}
}
