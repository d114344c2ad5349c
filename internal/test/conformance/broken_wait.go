package conformance

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// This file has the stores that break the rules of waiting. Most functions replace one method of the
// correct store s; see [BrokenStores].

// pollsWithoutQueue implements waiting by polling. Later waiters poll faster, so they and
// non-waiting acquires overtake earlier ones.
func pollsWithoutQueue(s lease.Store) lease.Store {
	var waits atomic.Int64
	acquire := func(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
		number := waits.Add(1)
		delay := max(10*time.Millisecond, time.Second>>number) // halves with each call
		wait := req.Wait
		end := time.Now().Add(req.Wait)
		if wait < 0 || wait > lease.MaxWait { // let the correct store reject it
			return s.Acquire(ctx, req)
		}

		req.Wait = 0
		for {
			result, err := s.Acquire(ctx, req)
			held, rejected := errors.AsType[*lease.HeldError](err)
			if !rejected || wait == 0 {
				return result, err
			}

			held.QueuePosition = 1 // pretend to be queued
			if req.OnAttempt != nil {
				req.OnAttempt(held)
			}
			if ctx.Err() != nil || !time.Now().Before(end) {
				return result, held
			}

			select {
			case <-ctx.Done():
			case <-time.After(min(delay, time.Until(end))):
			}
		}
	}
	return leasetest.Override{Store: s, OnAcquire: acquire}
}

// grantsCanceledWaiter returns when the caller cancels, but stays in the queue.
func grantsCanceledWaiter(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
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

// forgetsQueuePosition drops the request ID, by which the store would recognize a retry of a wait.
func forgetsQueuePosition(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
	if req.Wait > 0 {
		req.RequestID = ""
	}
	return s.Acquire(ctx, req)
}

func omitsSentAt(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
	result, err := s.Acquire(ctx, req)
	result.SentAt = 0
	return result, err
}

// overstatesSentAt makes a holder count its lease from too late a time.
func overstatesSentAt(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
	result, err := s.Acquire(ctx, req)
	if result.SentAt != 0 {
		result.SentAt += time.Hour
	}
	return result, err
}

// releasesToAnyone ignores the recipient that a release names.
func releasesToAnyone(ctx context.Context, s lease.Store, req lease.ReleaseRequest) (lease.Result, error) {
	req.To = ""
	return s.Release(ctx, req)
}

func clampsWait(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
	req.Wait = min(max(req.Wait, 0), lease.MaxWait)
	return s.Acquire(ctx, req)
}

// noHandoffOnExpiry fails a wait unless a release ended it.
func noHandoffOnExpiry(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
	result, err := s.Acquire(ctx, req)
	if err != nil || req.Wait <= 0 {
		return result, err
	}
	page, err := s.History(ctx, lease.HistoryRequest{Key: req.Key, PageSize: lease.MaxPageSize})
	// The last entry is this grant, so the one before it shows whether the previous lease was released.
	if n := len(page.Entries); err == nil && n > 1 && page.Entries[n-2].Op != lease.OpRelease {
		return lease.Result{}, &lease.HeldError{Record: result.Record, QueuePosition: 1}
	}
	return result, err
}
