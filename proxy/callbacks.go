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

const (
	maxCallbacks = 256 // concurrent, of each kind
	// slowCallback is when a callback is logged. It has no timeout, which would prove nothing.
	slowCallback = time.Second
)

var errShuttingDown = errors.New("the replica is shutting down, and no other has taken the key")

// tenant is one epoch of a key.
type tenant struct {
	key                string
	header             http.Header
	database           *tenantdb.Database // nil without --sqlite
	unknown            chan struct{}      // signaled if the application does not know the key
	stopped            atomic.Bool        // the stop callback has begun
	cutAt, socketCutAt atomic.Int64       // see [core.Cuts]
}

func (t *tenant) cuts() core.Cuts {
	return core.Cuts{Any: time.Duration(t.cutAt.Load()), WebSocket: time.Duration(t.socketCutAt.Load())}
}

// start is the replica's Start hook.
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
		ctx = l.Context() // without the timeout of a hook, or a large database could never start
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

// stop is the replica's Stop hook. It returns when the key can be released.
func (in *instance) stop(_ context.Context, l *holder.Lease, t *tenant) error {
	unbind := context.AfterFunc(l.Context(), func() {
		if !in.ended() && in.state.load().Phase() >= core.Draining {
			in.fencedKeys.Add(1)
		}
	})
	defer unbind()
	now := in.now()
	switch releaseAt := in.state.load().ReleaseAt(t.cuts(), now); {
	case in.Callback != "":
		in.callStop(t)
	case now < releaseAt:
		await(in.alive, time.After(releaseAt-now))
	}
	if !in.ended() {
		in.openKeys.Add(-1)
	}
	in.closeDatabase(l.Context(), t)
	return nil
}

// watch is the replica's Work hook. It returns early if the key needs a new epoch.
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

// stopAtFence tells the application to stop, because it cannot see a fence. The key then needs a new epoch.
func (in *instance) stopAtFence(fenced context.Context, l *holder.Lease, t *tenant) error {
	in.callStop(t)
	in.closeDatabase(fenced, t)
	return l.Release(in.alive)
}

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
		in.callStop(t)
		if in.ended() {
			<-in.releasable
		} else { // only a worker has crashed
			in.quarantine.impose(ctx, []string{t.key})
		}
	}
	if err == nil || errors.Is(err, ondemand.ErrRefused) {
		return err
	}
	return fmt.Errorf("%w: %v", errStartFailed, err) // the callback may have been executed, but no request was
}

// callStop returns when the application has stopped using a key, or when the lease has expired with its instance.
func (in *instance) callStop(t *tenant) {
	alreadyStopped := t.stopped.Swap(true)
	if alreadyStopped {
		return
	}
	for delay := 100 * time.Millisecond; ; delay = min(2*delay, 5*time.Second) {
		via, ended := in.upstream, in.ended()
		if ended {
			// An application that has only hung still has the key. If another process responds, [guardedStore]
			// blocks the release.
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
	case err != nil, status/100 == 2:
		return err
	case event == "start" && status/100 == 4:
		return refusedError{status}
	default:
		return fmt.Errorf("POST %s: status %d", in.Callback, status)
	}
}
