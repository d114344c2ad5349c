package proxy

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/proxy/internal/core"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

// Package ondemand calls three hooks for each key: startKey after it has acquired the lease, watchKey while it holds
// the lease, and stopKey before it releases the lease. The application can crash, restart or hang during any of them,
// which ends the [instance].

var errShuttingDown = errors.New("the replica is shutting down, and no other has taken the key")

// tenant is the proxy's state for a key that it owns. Each new epoch of the key gets a new tenant.
type tenant struct {
	key          string             // without the service's prefix
	header       http.Header        // added to each of its requests and callbacks
	database     *tenantdb.Database // nil without --sqlite
	unknownToApp chan struct{}      // a request signals it if the application does not know the key (421)
	stopped      atomic.Bool        // the stop callback has begun, so requests must fail
	cuts         cutRecord          // when a connection last closed in the middle of a response
}

// startKey prepares a newly acquired key for requests: it opens the database and sends the start
// callback. It is the replica's Start hook.
func (inst *instance) startKey(ctx context.Context, l *holder.Lease, t *tenant) error {
	t.key = strings.TrimPrefix(l.Key(), inst.Service+"/")
	t.header = tenantHeader(t.key, l)
	t.unknownToApp = make(chan struct{}, 1)
	t.cuts.reset()

	if !inst.state.load().StartsKeys() {
		return errShuttingDown
	}
	// A key is in quarantine while it is suspected of crashing or hanging the application.
	if err := cmp.Or(context.Cause(inst.alive), inst.quarantine.check(t.key)); err != nil {
		return err
	}

	if inst.databases != nil {
		// ctx has a timeout of 30 s, which is too short to download a large database. Allow the start to take as
		// long as the lease is held.
		return inst.openTenant(l.Context(), l, t)
	}
	return inst.openTenant(ctx, l, t)
}

func (inst *instance) openTenant(ctx context.Context, l *holder.Lease, t *tenant) error {
	if err := inst.openDatabase(ctx, l, t); err != nil {
		return err
	}
	if inst.Callback != "" {
		if err := inst.callStart(ctx, l, t); err != nil {
			inst.closeDatabase(ctx, t)
			return err
		}
	}
	inst.tally.keyStarted()
	return nil
}

// stopKey returns when the application has finished with a key, so that the key can be released. It is
// the replica's Stop hook.
//
// stopAtFence may have stopped the key already. That is harmless, because callStop and closeDatabase are idempotent.
func (inst *instance) stopKey(_ context.Context, l *holder.Lease, t *tenant) error {
	unbind := context.AfterFunc(l.Context(), inst.noteFenceDuringStop)
	defer unbind()

	if inst.Callback != "" {
		inst.callStop(t) // the response confirms that the application has finished
	} else {
		inst.awaitGracePeriod(t)
	}

	// If the application has ended first, a shutdown reports the key as not handed over.
	if !inst.ended() {
		inst.tally.keyStopped()
	}
	inst.closeDatabase(l.Context(), t)
	return nil
}

// awaitGracePeriod delays the release of a key whose connection, such as a WebSocket, was cut recently. The application
// may react by saving the key's state, and without callbacks it cannot say when it has finished.
func (inst *instance) awaitGracePeriod(t *tenant) {
	now := inst.now()
	releaseAt := inst.state.load().ReleaseAt(t.cuts.latest(), now)
	if now < releaseAt {
		await(inst.alive, time.After(releaseAt-now))
	}
}

// noteFenceDuringStop lets a shutdown report a key that lost its lease before the application had finished with it.
func (inst *instance) noteFenceDuringStop() {
	if !inst.ended() && inst.state.load().Phase() >= core.Draining {
		inst.tally.keyFenced()
	}
}

// watchKey is the replica's Work hook, whose ctx ends when the key is stopping or fenced. It fails earlier if the
// application has forgotten the key or the database has failed. The key must then start again, at a new epoch.
func (inst *instance) watchKey(ctx context.Context, l *holder.Lease, t *tenant) error {
	select {
	case <-t.unknownToApp:
		return errUnknownKey
	case <-t.databaseFailure().Done():
		return context.Cause(t.databaseFailure())
	case <-ctx.Done():
	}
	fenced := !errors.Is(context.Cause(ctx), ondemand.ErrStopping)
	if fenced && inst.Callback != "" {
		return inst.stopAtFence(ctx, l, t)
	}
	return nil // stopKey does the rest
}

// stopAtFence sends the stop callback for a fenced key, because the application cannot see the fence for itself. A
// fenced lease becomes valid again if a late renewal succeeds, but the application has dropped the key by then. So
// stopAtFence also releases the lease, and the key's next request starts a new epoch.
func (inst *instance) stopAtFence(fenced context.Context, l *holder.Lease, t *tenant) error {
	inst.callStop(t)
	inst.closeDatabase(fenced, t)
	return l.Release(inst.alive)
}
