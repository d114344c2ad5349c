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
	return acquires(func(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Answer, error) {
		pause := max(10*time.Millisecond, time.Second>>waits.Add(1))
		wait, end := req.Wait, time.Now().Add(req.Wait)
		if wait < 0 || wait > lease.MaxWait {
			return s.Acquire(ctx, req)
		}
		for req.Wait = 0; ; {
			answer, err := s.Acquire(ctx, req)
			held, refused := errors.AsType[*lease.HeldError](err)
			if !refused || wait == 0 {
				return answer, err
			}
			held.QueuePosition = 1
			if req.OnTry != nil {
				req.OnTry(held)
			}
			if ctx.Err() != nil || !time.Now().Before(end) {
				return answer, held
			}
			select {
			case <-ctx.Done():
			case <-time.After(min(pause, time.Until(end))):
			}
		}
	})(s)
}

// grantsTheDead answers when the caller leaves, and waits on.
func grantsTheDead(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Answer, error) {
	if req.Wait <= 0 {
		return s.Acquire(ctx, req)
	}
	done := make(chan lease.Outcome, 1)
	go func() {
		answer, err := s.Acquire(context.WithoutCancel(ctx), req)
		done <- lease.Outcome{Answer: answer, Err: err}
	}()
	select {
	case o := <-done:
		return o.Answer, o.Err
	case <-ctx.Done():
		return lease.Answer{}, lease.ErrOutcomeUnknown
	}
}

func hidesQueuePosition(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Answer, error) {
	answer, err := s.Acquire(ctx, req)
	if held, ok := errors.AsType[*lease.HeldError](err); ok {
		held.QueuePosition = 0
	}
	return answer, err
}

func forgetsQueuePosition(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Answer, error) {
	if req.Wait > 0 {
		req.RequestID = ""
	}
	return s.Acquire(ctx, req)
}

func hidesSending(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Answer, error) {
	answer, err := s.Acquire(ctx, req)
	answer.SentAt = 0
	return answer, err
}

func sendsLater(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Answer, error) {
	answer, err := s.Acquire(ctx, req)
	if answer.SentAt != 0 {
		answer.SentAt += time.Hour
	}
	return answer, err
}

func releasesToAnyone(ctx context.Context, s lease.Store, req lease.ReleaseRequest) (lease.Answer, error) {
	req.To = ""
	return s.Release(ctx, req)
}

func clampsWait(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Answer, error) {
	req.Wait = min(max(req.Wait, 0), lease.MaxWait)
	return s.Acquire(ctx, req)
}

// forgetsEnds gives up a wait that was not ended by a release.
func forgetsEnds(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Answer, error) {
	answer, err := s.Acquire(ctx, req)
	if err != nil || req.Wait <= 0 {
		return answer, err
	}
	page, err := s.History(ctx, lease.HistoryRequest{Key: req.Key, PageSize: lease.MaxPageSize})
	if n := len(page.Entries); err == nil && n > 1 && page.Entries[n-2].Op != lease.OpRelease {
		return lease.Answer{}, &lease.HeldError{Record: answer.Record, QueuePosition: 1}
	}
	return answer, err
}
