package proxy

import (
	"context"
	"fmt"
	"strings"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/lease"
)

// guardedStore is the cluster client of an [instance], which is one run of the application. It keeps a key from passing
// to another replica while the application may still be working on it.
//
// While the instance is alive, all calls pass through. But an instance also ends if the application has only hung
// or closed its port, and such a process can still write. So from then on, releases wait until the application is
// known to have exited. If that is never known, the leases expire. Renewals wait too, because the request that
// renews a session can also release some of its keys.
type guardedStore struct {
	ondemand.Store
	in *instance
}

// wait returns nil when keys can be renewed and released.
func (g guardedStore) wait(ctx context.Context) error {
	if !g.in.ended() {
		return nil
	}
	exited := await(ctx, g.in.app.server.exited)
	if exited {
		// Also wait while [instance.retireWhenEnded] uploads the last commits, and marks the keys that may have caused a
		// crash.
		releasable := await(ctx, g.in.retirement.prepared)
		if releasable {
			return nil
		}
	}
	return fmt.Errorf("the application is not known to have exited: %w", lease.ErrUnavailable)
}

// waitFor calls g.wait() if key is a tenant's. The lease by which the replica announces its membership protects no
// data, so it need not wait.
func (g guardedStore) waitFor(ctx context.Context, key string) error {
	if !strings.HasPrefix(key, g.in.Service+"/") {
		return nil
	}
	return g.wait(ctx)
}

func (g guardedStore) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	if err := g.waitFor(ctx, req.Key); err != nil {
		return lease.Result{}, err
	}
	return g.Store.Renew(ctx, req)
}

func (g guardedStore) BatchRenew(ctx context.Context, reqs []lease.RenewRequest) ([]lease.Outcome, error) {
	if err := g.wait(ctx); err != nil {
		return nil, err
	}
	return g.Store.BatchRenew(ctx, reqs)
}

func (g guardedStore) RenewSession(ctx context.Context, req lease.RenewSessionRequest) (lease.SessionResult, error) {
	if err := g.wait(ctx); err != nil {
		return lease.SessionResult{}, err
	}
	return g.Store.RenewSession(ctx, req)
}

func (g guardedStore) Release(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	if err := g.waitFor(ctx, req.Key); err != nil {
		return lease.Result{}, err
	}
	return g.Store.Release(ctx, req)
}

func (g guardedStore) BatchRelease(ctx context.Context, reqs []lease.ReleaseRequest) ([]lease.Outcome, error) {
	if err := g.wait(ctx); err != nil {
		return nil, err
	}
	return g.Store.BatchRelease(ctx, reqs)
}
