package leasetest

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// pollsForTurn tries again and again while somebody waits. Later waiters try more often, so
// they overtake, and so does who does not wait.
func pollsForTurn(s lease.Store) lease.Store {
	var waits atomic.Int64
	return acquires(func(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
		pause := max(10*time.Millisecond, time.Second>>waits.Add(1))
		wait, end := req.Wait, time.Now().Add(req.Wait)
		if wait < 0 || wait > lease.MaxWait {
			return s.Acquire(ctx, req)
		}
		for req.Wait = 0; ; {
			result, err := s.Acquire(ctx, req)
			held, rejected := errors.AsType[*lease.HeldError](err)
			if !rejected || wait == 0 {
				return result, err
			}
			held.QueuePosition = 1
			if req.OnAttempt != nil {
				req.OnAttempt(held)
			}
			if ctx.Err() != nil || !time.Now().Before(end) {
				return result, held
			}
			select {
			case <-ctx.Done():
			case <-time.After(min(pause, time.Until(end))):
			}
		}
	})(s)
}

// grantsTheDead answers when the caller leaves, and waits on.
func grantsTheDead(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
	if req.Wait <= 0 {
		return s.Acquire(ctx, req)
	}
	done := make(chan lease.Outcome, 1)
	go func() {
		result, err := s.Acquire(context.WithoutCancel(ctx), req)
		done <- lease.Outcome{Result: result, Err: err}
	}()
	select {
	case o := <-done:
		return o.Result, o.Err
	case <-ctx.Done():
		return lease.Result{}, lease.ErrOutcomeUnknown
	}
}

func hidesQueuePosition(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
	result, err := s.Acquire(ctx, req)
	if held, ok := errors.AsType[*lease.HeldError](err); ok {
		held.QueuePosition = 0
	}
	return result, err
}

func forgetsQueuePosition(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
	if req.Wait > 0 {
		req.RequestID = ""
	}
	return s.Acquire(ctx, req)
}

func hidesSending(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
	result, err := s.Acquire(ctx, req)
	result.SentAt = 0
	return result, err
}

func sendsLater(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
	result, err := s.Acquire(ctx, req)
	if result.SentAt != 0 {
		result.SentAt += time.Hour
	}
	return result, err
}

func releasesToAnyone(ctx context.Context, s lease.Store, req lease.ReleaseRequest) (lease.Result, error) {
	req.To = ""
	return s.Release(ctx, req)
}

func clampsWait(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
	req.Wait = min(max(req.Wait, 0), lease.MaxWait)
	return s.Acquire(ctx, req)
}

// forgetsEnds gives up a wait that was not ended by a release.
func forgetsEnds(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
	result, err := s.Acquire(ctx, req)
	if err != nil || req.Wait <= 0 {
		return result, err
	}
	page, err := s.History(ctx, lease.HistoryRequest{Key: req.Key, PageSize: lease.MaxPageSize})
	if n := len(page.Entries); err == nil && n > 1 && page.Entries[n-2].Op != lease.OpRelease {
		return lease.Result{}, &lease.HeldError{Record: result.Record, QueuePosition: 1}
	}
	return result, err
}
