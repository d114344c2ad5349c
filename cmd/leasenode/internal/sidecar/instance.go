package sidecar

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/holder/ondemand/httproute"
	"github.com/leasenode/leasenode/internal/base/httponce"
	"github.com/leasenode/leasenode/lease"
)

const (
	maxCallbacks = 256 // concurrent, of each kind
	// slowCallback is when a callback is logged. It has no timeout, which would prove nothing.
	slowCallback = 30 * time.Second
)

// instance is one life of the application, and the replica that owns keys for it.
type instance struct {
	app *application
	// alive ends when the application may have lost its state, or is unhealthy. Its keys then end too.
	alive         context.Context
	end           context.CancelCauseFunc
	retired       chan struct{} // is closed when another instance may begin
	listener      atomic.Uint64 // see [listenerID]
	transport     httponce.Transport
	starts, stops chan struct{} // semaphores
	// exchanges counts the requests that the application is serving, and unconfirmed those that it may be.
	// passing counts those without a key.
	exchanges, unconfirmed, passing atomic.Int64

	replica *ondemand.Replica[tenant]
	router  *httproute.Router[tenant]
	handler http.Handler
	metrics *prometheus.Registry
}

// tenant is one epoch of a key.
type tenant struct {
	firstHeld context.Context // until the first fence; saves requests the lock of the holder
	header    http.Header
	unknown   chan struct{} // signaled if the application does not know the key
	stopped   atomic.Bool   // the stop callback has begun
}

// dial connects to this instance, or ends it.
func (in *instance) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := dialUpstream(ctx, network, address)
	if err != nil {
		if errors.Is(err, syscall.ECONNREFUSED) {
			in.end(err)
		}
		return nil, err
	}
	if remote := conn.RemoteAddr().(*net.TCPAddr); remote.IP.IsLoopback() || remote.IP.Equal(conn.LocalAddr().(*net.TCPAddr).IP) {
		if id := listenerID(remote.AddrPort()); id != 0 && !in.listener.CompareAndSwap(0, id) && in.listener.Load() != id {
			in.end(errors.New("the application has restarted"))
		}
	}
	if in.alive.Err() != nil {
		return nil, errors.Join(context.Cause(in.alive), conn.Close())
	}
	return conn, nil
}

// retire ends all keys when the instance ends. The replica keeps forwarding the requests of other owners.
func (in *instance) retire() {
	<-in.alive.Done()
	defer in.transport.CloseIdleConnections()
	if in.app.present.Err() == nil {
		in.app.Log.Warn("giving up all keys; they expire unless the application is known to have exited", "reason", context.Cause(in.alive))
	}
	ctx, cancel := context.WithTimeout(context.Background(), in.app.TTL)
	defer cancel()
	if in.app.supervises() {
		// A crash closes the port just before it is reported. Only then does the gate let releases pass.
		releasing, cancel := context.WithTimeout(ctx, min(in.app.TTL/3, 5*time.Second))
		defer cancel()
		_ = in.replica.Holder().Shutdown(releasing) // logged
	}
	in.replica.Holder().Close()
	_ = in.replica.Drain(ctx) // a stop callback that is later still has its epoch
}

func (in *instance) start(ctx context.Context, l *holder.Lease, t *tenant) error {
	t.firstHeld, t.unknown, t.header = l.Context(), make(chan struct{}, 1), http.Header{
		"Leasenode-Key":                {strings.TrimPrefix(l.Key(), in.app.Service+"/")},
		"Leasenode-Epoch":              {strconv.FormatUint(l.Epoch(), 10)},
		"Leasenode-Forgotten-At-Epoch": {strconv.FormatUint(l.ForgottenAtEpoch(), 10)},
	}
	if in.app.Callback == "" || in.alive.Err() != nil {
		return context.Cause(in.alive)
	}
	select {
	case in.starts <- struct{}{}:
		defer func() { <-in.starts }()
	case <-ctx.Done():
	}
	if err := cmp.Or(context.Cause(ctx), l.Check()); err != nil {
		return err
	}
	err := in.call("start", t, in.transport)
	if errors.Is(err, httponce.ErrMaybeExecuted) {
		in.stop(t)
	}
	return err
}

// work stops a key at its fence, since the application cannot see that. The key then needs a new epoch.
func (in *instance) work(ctx context.Context, l *holder.Lease, t *tenant) error {
	if await(ctx, t.unknown) {
		return errUnknownKey
	}
	if errors.Is(context.Cause(ctx), ondemand.ErrStopping) {
		return nil
	}
	in.stop(t)
	ctx, cancel := context.WithTimeout(in.alive, in.app.TTL)
	defer cancel()
	_ = l.AwaitHeld(ctx) // a fenced lease has no time left to retry its release
	return l.Release(ctx)
}

// stop returns when the application has stopped using a key, or when the lease has expired with its instance.
func (in *instance) stop(t *tenant) {
	if t.stopped.Swap(true) {
		return
	}
	for delay := 100 * time.Millisecond; ; delay = min(2*delay, 5*time.Second) {
		// An application that has only hung still has the key. If another process responds, the gate blocks the release.
		via, ended := in.transport, in.alive.Err() != nil
		if ended {
			if via = in.app.transport; !in.app.awaitHealthy(in.app.present) {
				return
			}
		}
		in.stops <- struct{}{}
		err := in.call("stop", t, via)
		if <-in.stops; err == nil || in.app.present.Err() != nil {
			return
		}
		in.app.Log.Warn("key is not released until its stop callback succeeds", "key", t.header.Get("Leasenode-Key"), "error", err)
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

func (in *instance) call(event string, t *tenant, via httponce.Transport) error {
	r := in.app.request(http.MethodPost, in.app.Callback)
	maps.Copy(r.Header, t.header)
	r.Header.Set("Leasenode-Event", event)
	defer time.AfterFunc(slowCallback, func() {
		in.app.Log.Warn("key is unavailable until its callback responds", "key", t.header.Get("Leasenode-Key"), "event", event)
	}).Stop()
	status, err := send(in.app.present, via, r)
	if err == nil && status/100 != 2 {
		return fmt.Errorf("POST %s: status %d", in.app.Callback, status)
	}
	return err
}

// gate is the store of an instance. It enforces two rules, whatever the holder attempts:
//
//   - Once the instance has ended, no key is renewed or released until the application has exited.
//   - Without a command, each renewal waits for a health check, so a hang lasts at most a TTL.
type gate struct {
	ondemand.Store
	in *instance
}

func releaseThrough[Request, Result any](ctx context.Context, in *instance, req Request, call func(context.Context, Request) (Result, error)) (none Result, err error) {
	// A stop callback gives up when present ends, which can be visible before alive ends with it.
	if cmp.Or(in.app.present.Err(), in.alive.Err()) != nil && !await(ctx, in.app.exited) {
		return none, fmt.Errorf("the application is not known to have exited: %w", lease.ErrUnavailable)
	}
	return call(ctx, req)
}

func renewThrough[Request, Result any](ctx context.Context, in *instance, req Request, call func(context.Context, Request) (Result, error)) (none Result, err error) {
	if !in.app.supervises() && !in.app.awaitHealthy(ctx) {
		return none, fmt.Errorf("the application does not pass its health check: %w", lease.ErrUnavailable)
	}
	return releaseThrough(ctx, in, req, call) // a renewal can carry releases
}

func (g gate) isMembership(key string) bool { return !strings.HasPrefix(key, g.in.app.Service+"/") }

func (g gate) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	if g.isMembership(req.Key) {
		return g.Store.Renew(ctx, req)
	}
	return renewThrough(ctx, g.in, req, g.Store.Renew)
}

func (g gate) BatchRenew(ctx context.Context, reqs []lease.RenewRequest) ([]lease.Outcome, error) {
	return renewThrough(ctx, g.in, reqs, g.Store.BatchRenew)
}

func (g gate) RenewSession(ctx context.Context, req lease.RenewSessionRequest) (lease.SessionResult, error) {
	return renewThrough(ctx, g.in, req, g.Store.RenewSession)
}

func (g gate) Release(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	if g.isMembership(req.Key) {
		return g.Store.Release(ctx, req)
	}
	return releaseThrough(ctx, g.in, req, g.Store.Release)
}

func (g gate) BatchRelease(ctx context.Context, reqs []lease.ReleaseRequest) ([]lease.Outcome, error) {
	return releaseThrough(ctx, g.in, reqs, g.Store.BatchRelease)
}
