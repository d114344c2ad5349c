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

// This file starts and stops keys. Package ondemand calls three hooks for each key: start after it has acquired the
// lease, watch while it holds the lease, and stop before it releases the lease. With --callback, the hooks notify
// the application by a POST request, which is called a callback.
//
// The hooks are methods of the [instance], and have to allow for its end at any moment. That has these stages:
//
//	in.alive ends          The application has crashed, restarted or hung. in.ended() is true from now on.
//	in.releasable closes   Keys that may have caused that are in "quarantine": no replica serves them for a while.
//	in.retired closes      The instance has released its leases, or has left them to expire.

const (
	// maxCallbacks limits the concurrent start callbacks, and separately the stop callbacks.
	maxCallbacks = 256
	// slowCallback is how long a callback may take before a warning is logged. Callbacks have no timeout,
	// because the application could still be using the key after one.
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
	unknownToApp chan struct{}      // an exchange signals it if the application does not know the key (421)
	stopped      atomic.Bool        // the stop callback has begun, so exchanges must fail

	// Exchanges record their cuts here, as readings of the monotonic clock. The application may react to a cut by
	// saving the key's state, so stop waits for a grace period after the latest one.
	cutAt       atomic.Int64 // when a connection last ended without a complete response
	socketCutAt atomic.Int64 // the same, for WebSockets only
}

func (t *tenant) cuts() core.Cuts {
	return core.Cuts{Any: time.Duration(t.cutAt.Load()), WebSocket: time.Duration(t.socketCutAt.Load())}
}

// start prepares a newly acquired key for requests: it opens the database and sends the start
// callback. It is the replica's Start hook.
func (in *instance) start(ctx context.Context, l *holder.Lease, t *tenant) error {
	t.key = strings.TrimPrefix(l.Key(), in.Service+"/")
	t.header = tenantHeader(t.key, l)
	t.unknownToApp = make(chan struct{}, 1)
	t.cutAt.Store(int64(core.LongAgo))
	t.socketCutAt.Store(int64(core.LongAgo))

	if !in.state.load().StartsKeys() {
		return errShuttingDown
	}
	if err := cmp.Or(context.Cause(in.alive), in.quarantine.check(t.key)); err != nil {
		return err
	}

	if in.databases != nil {
		// ctx has a timeout of 30 s, which is too short to download a large database. Allow the start to take as
		// long as the lease is held.
		ctx = l.Context()
	}
	if err := in.openDatabase(ctx, l, t); err != nil {
		return err
	}
	if in.Callback != "" {
		if err := in.callStart(ctx, l, t); err != nil {
			in.closeDatabase(ctx, t)
			return err
		}
	}
	in.openKeys.Add(1)
	return nil
}

// stop returns when the application has finished with a key, so that the key can be released. It is
// the replica's Stop hook.
//
// An application with callbacks confirms that it has finished. Any other gets a grace period if one of
// the key's connections was cut recently.
func (in *instance) stop(_ context.Context, l *holder.Lease, t *tenant) error {
	// A shutdown must report the keys that lose their lease before the application has finished with them. Count
	// this key if that happens while this function runs.
	unbind := context.AfterFunc(l.Context(), func() {
		if !in.ended() && in.state.load().Phase() >= core.Draining {
			in.fencedKeys.Add(1)
		}
	})
	defer unbind()

	now := in.now()
	releaseAt := in.state.load().ReleaseAt(t.cuts(), now)
	if in.Callback != "" {
		in.callStop(t)
	} else if now < releaseAt {
		await(in.alive, time.After(releaseAt-now))
	}

	// If the application has ended first, the key stays in openKeys, and a shutdown reports it as not handed over.
	if !in.ended() {
		in.openKeys.Add(-1)
	}
	in.closeDatabase(l.Context(), t)
	return nil
}

// watch is the replica's Work hook, whose ctx ends when the key is stopping or fenced. It fails
// earlier if the application has forgotten the key or the database has failed. The key must then start
// again, at a new epoch.
func (in *instance) watch(ctx context.Context, l *holder.Lease, t *tenant) error {
	select {
	case <-t.unknownToApp:
		return errUnknownKey
	case <-t.databaseFailure().Done():
		return context.Cause(t.databaseFailure())
	case <-ctx.Done():
	}
	if in.Callback == "" || errors.Is(context.Cause(ctx), ondemand.ErrStopping) {
		return nil
	}
	return in.stopAtFence(ctx, l, t)
}

// stopAtFence sends the stop callback for a fenced key, because the application cannot see the fence for itself. A
// fenced lease becomes valid again if a late renewal succeeds, but the application has dropped the key by then. So
// stopAtFence also releases the lease, and the key's next request starts a new epoch.
func (in *instance) stopAtFence(fenced context.Context, l *holder.Lease, t *tenant) error {
	in.callStop(t)
	in.closeDatabase(fenced, t)
	return l.Release(in.alive)
}

// callStart waits for one of the maxCallbacks slots, and sends the start callback. It does not retry.
func (in *instance) callStart(ctx context.Context, l *holder.Lease, t *tenant) error {
	select {
	case in.startSlots <- struct{}{}:
		defer func() { <-in.startSlots }()
	case <-ctx.Done():
	}
	if err := cmp.Or(context.Cause(ctx), l.Check()); err != nil {
		return err
	}

	// If the application crashes now, the keys in this set go into quarantine.
	in.starting.Store(t, nil)
	defer in.starting.Delete(t)
	err := in.call("start", t, in.upstream)
	if errors.Is(err, httponce.ErrMaybeExecuted) {
		// The connection broke, so the application may have started the key, or crashed on it. The key must be
		// in quarantine before it is released.
		in.callStop(t)
		if in.ended() {
			<-in.releasable // closed when [instance.retire] has imposed the quarantine
		} else { // only one of the application's workers has crashed
			in.quarantine.impose(ctx, []string{t.key})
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
func (in *instance) callStop(t *tenant) {
	alreadyStopped := t.stopped.Swap(true)
	if alreadyStopped {
		return
	}

	for delay := minStopBackoff; ; delay = min(2*delay, maxStopBackoff) {
		via := in.upstream
		endedBeforeAttempt := in.ended()
		if endedBeforeAttempt {
			// The instance's upstream no longer connects. But an application that has only hung still has the key,
			// so notify whichever process passes the next health check. That may be a new process, whose response
			// proves nothing about the old one. This is safe, because [guardedStore] blocks the release until the
			// old process is known to have exited.
			via = in.app.upstream
			if !in.app.awaitHealthy(in.app.present) {
				return
			}
		}

		in.stopSlots <- struct{}{}
		err := in.call("stop", t, via)
		<-in.stopSlots
		if err == nil || in.app.present.Err() != nil {
			return
		}

		in.Log.Warn("key is not released until its stop callback succeeds", "key", in.Service+"/"+t.key, "error", err)
		select {
		case <-time.After(delay):
		case <-in.app.present.Done():
		case <-in.retired: // give up, provided that one attempt was made after the end of the instance
			if endedBeforeAttempt {
				return
			}
		}
	}
}

// call sends one callback for the event "start" or "stop". It returns nil for a 2xx response.
func (in *instance) call(event string, t *tenant, via *upstream) error {
	r := in.app.request(http.MethodPost, in.Callback)
	if in.app.protocol.Load() == speaksGRPC {
		r = in.app.grpcRequest(in.Callback)
	}
	maps.Copy(r.Header, t.header)
	r.Header.Set(eventHeader, event)

	slow := time.AfterFunc(slowCallback, func() {
		in.Log.Warn("key is unavailable until its callback responds", "key", in.Service+"/"+t.key, "event", event)
	})
	defer slow.Stop()

	began := in.now()
	status, err := in.app.send(in.app.present, via, r)
	if duration := in.now() - began; duration >= slowCallback {
		in.Log.Warn("slow callback has ended",
			"key", in.Service+"/"+t.key, "event", event, "duration", duration.Round(time.Millisecond))
	}

	switch {
	case err != nil:
		return err
	case status/100 == 2:
		return nil
	case event == "start" && status/100 == 4:
		return refusedError{status}
	default:
		return fmt.Errorf("POST %s: status %d", in.Callback, status)
	}
}
