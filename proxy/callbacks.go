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

// This file starts and stops keys. Package ondemand calls three hooks for each key: start after it has
// acquired the lease, watch while it holds it, and stop before it releases it. With --callback, the
// hooks notify the application by a POST request, which is called a callback.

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
	key      string             // without the service's prefix
	header   http.Header        // added to each of its requests and callbacks
	database *tenantdb.Database // nil without --sqlite
	unknown  chan struct{}      // signaled when the application responds that it does not know the key
	stopped  atomic.Bool        // the stop callback has begun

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
	t.unknown = make(chan struct{}, 1)
	t.cutAt.Store(int64(core.LongAgo))
	t.socketCutAt.Store(int64(core.LongAgo))

	if !in.state.load().StartsKeys() {
		return errShuttingDown
	}
	if err := cmp.Or(context.Cause(in.alive), in.quarantine.check(t.key)); err != nil {
		return err
	}

	if in.databases != nil {
		// Drop the hook's timeout, within which a large database could never be restored.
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
	// A shutdown reports the keys that lose their lease during this wait.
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
	case <-t.unknown:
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

// stopAtFence stops a key whose lease can no longer be relied on, which the application cannot see for
// itself. It also releases the lease, so that the stopped key does not resume at the same epoch.
func (in *instance) stopAtFence(fenced context.Context, l *holder.Lease, t *tenant) error {
	in.callStop(t)
	in.closeDatabase(fenced, t)
	return l.Release(in.alive)
}

// callStart sends the start callback, once.
func (in *instance) callStart(ctx context.Context, l *holder.Lease, t *tenant) error {
	select {
	case in.starts <- struct{}{}:
		defer func() { <-in.starts }()
	case <-ctx.Done():
	}
	if err := cmp.Or(context.Cause(ctx), l.Check()); err != nil {
		return err
	}

	in.starting.Store(t, nil)
	defer in.starting.Delete(t)
	err := in.call("start", t, in.upstream)
	if errors.Is(err, httponce.ErrMaybeExecuted) {
		// The connection broke, so the application may have started the key, or crashed on it. The key must be
		// in quarantine before it is released.
		in.callStop(t)
		if in.ended() {
			<-in.releasable // [instance.retire] imposes the quarantine
		} else { // only one of the application's workers has crashed
			in.quarantine.impose(ctx, []string{t.key})
		}
	}
	if err == nil || errors.Is(err, ondemand.ErrRefused) {
		return err
	}
	// The cause is not wrapped: even if the callback may have been executed, the client's request was not.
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
		ended := in.ended()
		if ended {
			// An application that has only hung still has the key, so notify it when it recovers. If a new process
			// responds instead, [guardedStore] still blocks the release.
			via = in.app.upstream
			if !in.app.awaitHealthy(in.app.present) {
				return
			}
		}

		in.stops <- struct{}{}
		err := in.call("stop", t, via)
		<-in.stops
		if err == nil || in.app.present.Err() != nil {
			return
		}

		in.Log.Warn("key is not released until its stop callback succeeds", "key", in.Service+"/"+t.key, "error", err)
		select {
		case <-time.After(delay):
		case <-in.app.present.Done():
		case <-in.retired:
			if ended {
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

	status, err := in.app.send(in.app.present, via, r)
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
