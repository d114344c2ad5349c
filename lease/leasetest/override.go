package leasetest

import (
	"context"

	"github.com/leasenode/leasenode/lease"
)

// Override is a store with some methods replaced. A nil function keeps the method of the
// inner store. It is as safe for concurrent use as its functions are.
type Override struct {
	lease.Store

	OnAcquire      func(context.Context, lease.AcquireRequest) (lease.Result, error)
	OnRenew        func(context.Context, lease.RenewRequest) (lease.Result, error)
	OnBatchRenew   func(context.Context, []lease.RenewRequest) ([]lease.Outcome, error)
	OnOpenSession  func(context.Context, lease.OpenSessionRequest) (lease.SessionResult, error)
	OnRenewSession func(context.Context, lease.RenewSessionRequest) (lease.SessionResult, error)
	OnRelease      func(context.Context, lease.ReleaseRequest) (lease.Result, error)
	OnBatchRelease func(context.Context, []lease.ReleaseRequest) ([]lease.Outcome, error)
	OnForget       func(context.Context, lease.ForgetRequest) (lease.Result, error)
	OnGet          func(context.Context, lease.GetRequest) (lease.Result, error)
	OnList         func(context.Context, lease.ListRequest) (lease.ListPage, error)
	OnHistory      func(context.Context, lease.HistoryRequest) (lease.HistoryPage, error)
}

var _ lease.Store = Override{}

// call calls on, or fallback if on is nil.
func call[Request, Response any](
	ctx context.Context, req Request, on, fallback func(context.Context, Request) (Response, error),
) (Response, error) {
	if on != nil {
		return on(ctx, req)
	}
	return fallback(ctx, req)
}

// Acquire calls OnAcquire.
func (s Override) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	return call(ctx, req, s.OnAcquire, s.Store.Acquire)
}

// Renew calls OnRenew.
func (s Override) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	return call(ctx, req, s.OnRenew, s.Store.Renew)
}

// BatchRenew calls OnBatchRenew.
func (s Override) BatchRenew(ctx context.Context, reqs []lease.RenewRequest) ([]lease.Outcome, error) {
	return call(ctx, reqs, s.OnBatchRenew, s.Store.BatchRenew)
}

// OpenSession calls OnOpenSession.
func (s Override) OpenSession(ctx context.Context, req lease.OpenSessionRequest) (lease.SessionResult, error) {
	return call(ctx, req, s.OnOpenSession, s.Store.OpenSession)
}

// RenewSession calls OnRenewSession.
func (s Override) RenewSession(ctx context.Context, req lease.RenewSessionRequest) (lease.SessionResult, error) {
	return call(ctx, req, s.OnRenewSession, s.Store.RenewSession)
}

// Release calls OnRelease.
func (s Override) Release(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	return call(ctx, req, s.OnRelease, s.Store.Release)
}

// BatchRelease calls OnBatchRelease.
func (s Override) BatchRelease(ctx context.Context, reqs []lease.ReleaseRequest) ([]lease.Outcome, error) {
	return call(ctx, reqs, s.OnBatchRelease, s.Store.BatchRelease)
}

// Forget calls OnForget.
func (s Override) Forget(ctx context.Context, req lease.ForgetRequest) (lease.Result, error) {
	return call(ctx, req, s.OnForget, s.Store.Forget)
}

// Get calls OnGet.
func (s Override) Get(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
	return call(ctx, req, s.OnGet, s.Store.Get)
}

// List calls OnList.
func (s Override) List(ctx context.Context, req lease.ListRequest) (lease.ListPage, error) {
	return call(ctx, req, s.OnList, s.Store.List)
}

// History calls OnHistory.
func (s Override) History(ctx context.Context, req lease.HistoryRequest) (lease.HistoryPage, error) {
	return call(ctx, req, s.OnHistory, s.Store.History)
}
