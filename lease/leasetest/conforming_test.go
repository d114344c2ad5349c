package leasetest_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// roundsInstants truncates times to milliseconds, as the wire format does.
type roundsInstants struct{ lease.Store }

func (s roundsInstants) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	result, err := s.Store.Acquire(ctx, req)
	return rounded(result), err
}

func (s roundsInstants) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	result, err := s.Store.Renew(ctx, req)
	return rounded(result), err
}

func (s roundsInstants) Release(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	result, err := s.Store.Release(ctx, req)
	return rounded(result), err
}

func (s roundsInstants) Get(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
	result, err := s.Store.Get(ctx, req)
	return rounded(result), err
}

func (s roundsInstants) History(ctx context.Context, req lease.HistoryRequest) (lease.HistoryPage, error) {
	page, err := s.Store.History(ctx, req)
	for i := range page.Entries {
		page.Entries[i].At = lease.InstantFromMillis(page.Entries[i].At.Millis())
		page.Entries[i].Wall = page.Entries[i].Wall.Truncate(time.Millisecond)
	}
	return page, err
}

func rounded(result lease.Result) lease.Result {
	result.Now = lease.InstantFromMillis(result.Now.Millis())
	result.Record.LeaseUntil = lease.InstantFromMillis(result.Record.LeaseUntil.Millis())
	return result
}

// addsRequestIDs generates a request ID if the caller sets none.
type addsRequestIDs struct {
	lease.Store
	used atomic.Uint64
}

func (s *addsRequestIDs) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	if req.RequestID == "" {
		req.RequestID = fmt.Sprintf("library-%d", s.used.Add(1))
	}
	return s.Store.Acquire(ctx, req)
}
