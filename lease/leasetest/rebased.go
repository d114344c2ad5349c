package leasetest

import (
	"context"
	"errors"
	"iter"
	"slices"

	"github.com/leasenode/leasenode/lease"
)

// rebased subtracts a base from a store's epochs, because checks expect new keys to start at 1.
type rebased struct {
	store   lease.Store
	watcher lease.Watcher
	base    uint64
}

var (
	_ lease.Store   = rebased{}
	_ lease.Watcher = rebased{}
)

// fromStore converts a store epoch to a check epoch. It preserves 0.
func (s rebased) fromStore(epoch uint64) uint64 {
	if epoch <= s.base {
		return epoch
	}
	return epoch - s.base
}

// toStore converts a check epoch to a store epoch. It preserves out-of-range values.
func (s rebased) toStore(epoch uint64) uint64 {
	if epoch == 0 || epoch > lease.MaxEpoch-s.base {
		return epoch
	}
	return epoch + s.base
}

func (s rebased) record(r lease.Record) lease.Record {
	r.Epoch, r.ForgottenAtEpoch = s.fromStore(r.Epoch), s.fromStore(r.ForgottenAtEpoch)
	return r
}

func (s rebased) records(rs []lease.Record) []lease.Record {
	rs = slices.Clone(rs)
	for i, r := range rs {
		rs[i] = s.record(r)
	}
	return rs
}

func (s rebased) outcome(result lease.Result, err error) (lease.Result, error) {
	result.Record = s.record(result.Record)
	if held, ok := errors.AsType[*lease.HeldError](err); ok {
		rejected := *held
		rejected.Record = s.record(held.Record)
		return result, &rejected
	}
	if lost, ok := errors.AsType[*lease.LostError](err); ok {
		rejected := *lost
		rejected.Record = s.record(lost.Record)
		return result, &rejected
	}
	return result, err
}

func (s rebased) outcomes(outcomes []lease.Outcome, err error) ([]lease.Outcome, error) {
	outcomes = slices.Clone(outcomes)
	for i, o := range outcomes {
		outcomes[i].Result, outcomes[i].Err = s.outcome(o.Result, o.Err)
	}
	return outcomes, err
}

// Acquire implements [lease.Store], as do the methods below.
func (s rebased) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	return s.outcome(s.store.Acquire(ctx, req))
}

func (s rebased) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	req.Epoch = s.toStore(req.Epoch)
	return s.outcome(s.store.Renew(ctx, req))
}

func (s rebased) BatchRenew(ctx context.Context, reqs []lease.RenewRequest) ([]lease.Outcome, error) {
	reqs = slices.Clone(reqs)
	for i := range reqs {
		reqs[i].Epoch = s.toStore(reqs[i].Epoch)
	}
	return s.outcomes(s.store.BatchRenew(ctx, reqs))
}

func (s rebased) OpenSession(ctx context.Context, req lease.OpenSessionRequest) (lease.SessionResult, error) {
	return s.store.OpenSession(ctx, req)
}

func (s rebased) RenewSession(ctx context.Context, req lease.RenewSessionRequest) (lease.SessionResult, error) {
	req.Releases = s.releases(req.Releases)
	return s.store.RenewSession(ctx, req)
}

func (s rebased) Release(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	req.Epoch = s.toStore(req.Epoch)
	return s.outcome(s.store.Release(ctx, req))
}

func (s rebased) BatchRelease(ctx context.Context, reqs []lease.ReleaseRequest) ([]lease.Outcome, error) {
	return s.outcomes(s.store.BatchRelease(ctx, s.releases(reqs)))
}

func (s rebased) releases(reqs []lease.ReleaseRequest) []lease.ReleaseRequest {
	reqs = slices.Clone(reqs)
	for i := range reqs {
		reqs[i].Epoch = s.toStore(reqs[i].Epoch)
	}
	return reqs
}

func (s rebased) Forget(ctx context.Context, req lease.ForgetRequest) (lease.Result, error) {
	req.Epoch = s.toStore(req.Epoch)
	return s.outcome(s.store.Forget(ctx, req))
}

func (s rebased) Get(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
	return s.outcome(s.store.Get(ctx, req))
}

func (s rebased) List(ctx context.Context, req lease.ListRequest) (lease.ListPage, error) {
	page, err := s.store.List(ctx, req)
	page.Results = slices.Clone(page.Results)
	for i := range page.Results {
		page.Results[i].Record = s.record(page.Results[i].Record)
	}
	return page, err
}

func (s rebased) History(ctx context.Context, req lease.HistoryRequest) (lease.HistoryPage, error) {
	page, err := s.store.History(ctx, req)
	page.Entries = slices.Clone(page.Entries)
	for i := range page.Entries {
		page.Entries[i].Epoch = s.fromStore(page.Entries[i].Epoch)
	}
	return page, err
}

// Watch implements [lease.Watcher].
func (s rebased) Watch(ctx context.Context, req lease.WatchRequest) iter.Seq2[lease.WatchUpdate, error] {
	return func(yield func(lease.WatchUpdate, error) bool) {
		for update, err := range s.watcher.Watch(ctx, req) {
			update.Records, update.Events = s.records(update.Records), slices.Clone(update.Events)
			for i := range update.Events {
				update.Events[i].Record = s.record(update.Events[i].Record)
			}
			if !yield(update, err) {
				return
			}
		}
	}
}
