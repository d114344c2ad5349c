package leasetest

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// BrokenStores returns, by name, functions that wrap a store so that it breaks one promise of
// [lease.Store]. They show that a check can fail, and what a program does on top of a wrong
// store.
func BrokenStores() map[string]func(lease.Store) lease.Store {
	return map[string]func(lease.Store) lease.Store{
		// Grants.
		"EvictsHolder":      acquires(evictsHolder),      // grants a held key by ending its lease
		"AdmitsHolderAgain": acquires(admitsHolderAgain), // two processes with one owner name both hold
		"ConstantEpoch":     acquires(constantEpoch),     // every grant has epoch 1: no fencing token
		"GrantsRetryAnew":   acquires(grantsRetryAgain),  // a repeated attempt whose grant has ended gets another
		"IgnoresRequestIDs": acquires(ignoresRequestIDs), // who loses an answer waits for the end of its own lease
		"ExpiresEarly":      acquires(expiresEarly),      // a lease ends a millisecond early
		"ClampsTTL":         acquires(clampsTTL),         // a ttl outside the limits is changed, not refused
		"KeepsAttributes":   acquires(keepsAttributes),   // a grant has the attributes of the previous one, too

		// Holding.
		"RenewsForAnyone":     renews(renewsForAnyone),     // a stale holder renews its successor's lease
		"RenewsAfterEnd":      renews(renewsAfterEnd),      // a finished lease is revived if nobody else has come
		"ShortensLease":       renews(shortensLease),       // a renewal moves the end back
		"OverstatesRemaining": renews(overstatesRemaining), // a renewal promises a millisecond too much
		"ReleasesForAnyone":   releases(releasesForAnyone), // a late release ends the successor's lease
		"ReleasesOnce":        releases(releasesOnce),      // a repeated release is refused
		"DropsFloor":          dropsFloor,                  // the forgotten floor is gone with the next grant
		"ForgetsForAnyone":    forgetsForAnyone,            // a stale holder erases what its successor writes

		// Batches and reads.
		"ReversesBatch":   reversesBatch,   // the outcomes of a batch are in the wrong order
		"ReversesHistory": reversesHistory, // history is in the wrong order
		"ListsFinished":   listsFinished,   // a listing of held leases has finished ones

		// Waiting.
		"PollsForTurn":     pollsForTurn,                   // there is no queue: waiters try again and again
		"GrantsTheDead":    acquires(grantsTheDead),        // a waiter whose caller has gone is granted
		"HidesPlace":       acquires(hidesQueuePosition),   // a wait that is over has no position in the queue
		"ForgetsPlace":     acquires(forgetsQueuePosition), // who waits again begins at the end of the queue
		"HidesSending":     acquires(hidesSending),         // an answer does not say when its try was sent
		"SendsLater":       acquires(sendsLater),           // an answer says that its try was sent later
		"ReleasesToAnyone": releases(releasesToAnyone),     // a release to a waiter goes to the first waiter
		"ClampsWait":       acquires(clampsWait),           // a wait outside the limits is changed, not refused
		"ForgetsEnds":      acquires(forgetsEnds),          // only a release hands over, and not the end of a lease
	}
}

func acquires(acquire func(context.Context, lease.Store, lease.AcquireRequest) (lease.Result, error)) func(lease.Store) lease.Store {
	return func(s lease.Store) lease.Store {
		return Override{Store: s, OnAcquire: func(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
			return acquire(ctx, s, req)
		}}
	}
}

func renews(renew func(context.Context, lease.Store, lease.RenewRequest) (lease.Result, error)) func(lease.Store) lease.Store {
	return func(s lease.Store) lease.Store {
		return Override{Store: s, OnRenew: func(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
			return renew(ctx, s, req)
		}}
	}
}

func releases(release func(context.Context, lease.Store, lease.ReleaseRequest) (lease.Result, error)) func(lease.Store) lease.Store {
	return func(s lease.Store) lease.Store {
		return Override{Store: s, OnRelease: func(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
			return release(ctx, s, req)
		}}
	}
}

// evictsHolder releases for the holder first, also where it could wait.
func evictsHolder(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
	req.Wait = 0
	result, err := s.Acquire(ctx, req)
	if held, ok := errors.AsType[*lease.HeldError](err); ok {
		return evict(ctx, s, held, req)
	}
	return result, err
}

func evict(ctx context.Context, s lease.Store, held *lease.HeldError, req lease.AcquireRequest) (lease.Result, error) {
	release := lease.ReleaseRequest{Key: req.Key, Owner: held.Record.Owner, Epoch: held.Record.Epoch}
	if _, err := s.Release(ctx, release); err != nil {
		return lease.Result{}, err
	}
	return s.Acquire(ctx, req)
}

func admitsHolderAgain(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
	result, err := s.Acquire(ctx, req)
	if held, ok := errors.AsType[*lease.HeldError](err); ok && held.Record.Owner == req.Owner {
		return s.Get(ctx, lease.GetRequest{Key: req.Key})
	}
	return result, err
}

func constantEpoch(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
	result, err := s.Acquire(ctx, req)
	result.Record.Epoch = min(result.Record.Epoch, 1)
	return result, err
}

func grantsRetryAgain(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
	result, err := s.Acquire(ctx, req)
	if _, lost := errors.AsType[*lease.LostError](err); lost {
		return ignoresRequestIDs(ctx, s, req)
	}
	return result, err
}

func ignoresRequestIDs(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
	req.RequestID = ""
	return s.Acquire(ctx, req)
}

func expiresEarly(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
	result, err := s.Acquire(ctx, req)
	if held, ok := errors.AsType[*lease.HeldError](err); ok && held.Remaining <= time.Millisecond {
		return evict(ctx, s, held, req)
	}
	return result, err
}

func clampsTTL(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
	req.TTL = min(max(req.TTL, lease.MinTTL), lease.MaxTTL).Truncate(time.Millisecond)
	return s.Acquire(ctx, req)
}

func keepsAttributes(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
	before, err := s.Get(ctx, lease.GetRequest{Key: req.Key})
	if err != nil || before.Record.Epoch == 0 {
		return s.Acquire(ctx, req)
	}
	merged := map[string]string{}
	maps.Copy(merged, before.Record.Attributes)
	maps.Copy(merged, req.Attributes)
	req.Attributes = merged
	return s.Acquire(ctx, req)
}

func renewsForAnyone(ctx context.Context, s lease.Store, req lease.RenewRequest) (lease.Result, error) {
	result, err := s.Renew(ctx, req)
	if lost, ok := errors.AsType[*lease.LostError](err); ok && lost.Remaining > 0 {
		req.Owner, req.Epoch = lost.Record.Owner, lost.Record.Epoch
		return s.Renew(ctx, req)
	}
	return result, err
}

func renewsAfterEnd(ctx context.Context, s lease.Store, req lease.RenewRequest) (lease.Result, error) {
	result, err := s.Renew(ctx, req)
	lost, ok := errors.AsType[*lease.LostError](err)
	if !ok || lost.Record.Owner != req.Owner || lost.Record.Epoch != req.Epoch {
		return result, err
	}
	result, err = s.Get(ctx, lease.GetRequest{Key: req.Key})
	result.Record.LeaseUntil, result.Remaining, result.Changed = result.Now.Add(req.TTL), req.TTL, true
	return result, err
}

func shortensLease(ctx context.Context, s lease.Store, req lease.RenewRequest) (lease.Result, error) {
	result, err := s.Renew(ctx, req)
	result.Record.LeaseUntil = min(result.Record.LeaseUntil, result.Now.Add(req.TTL))
	return result, err
}

func overstatesRemaining(ctx context.Context, s lease.Store, req lease.RenewRequest) (lease.Result, error) {
	result, err := s.Renew(ctx, req)
	if err == nil {
		result.Remaining += time.Millisecond
	}
	return result, err
}

func releasesForAnyone(ctx context.Context, s lease.Store, req lease.ReleaseRequest) (lease.Result, error) {
	result, err := s.Release(ctx, req)
	if lost, ok := errors.AsType[*lease.LostError](err); ok && lost.Record.Epoch > 0 {
		req.Owner, req.Epoch = lost.Record.Owner, lost.Record.Epoch
		return s.Release(ctx, req)
	}
	return result, err
}

func releasesOnce(ctx context.Context, s lease.Store, req lease.ReleaseRequest) (lease.Result, error) {
	result, err := s.Release(ctx, req)
	if err == nil && !result.Changed {
		return lease.Result{}, &lease.LostError{Record: result.Record}
	}
	return result, err
}

func dropsFloor(s lease.Store) lease.Store {
	drop := func(result lease.Result, err error) (lease.Result, error) {
		if result.Record.ForgottenAtEpoch < result.Record.Epoch {
			result.Record.ForgottenAtEpoch = 0
		}
		return result, err
	}
	return Override{
		Store: s,
		OnAcquire: func(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
			return drop(s.Acquire(ctx, req))
		},
		OnGet: func(ctx context.Context, req lease.GetRequest) (lease.Result, error) { return drop(s.Get(ctx, req)) },
	}
}

func forgetsForAnyone(s lease.Store) lease.Store {
	return Override{Store: s, OnForget: func(ctx context.Context, req lease.ForgetRequest) (lease.Result, error) {
		result, err := s.Forget(ctx, req)
		if lost, ok := errors.AsType[*lease.LostError](err); ok && lost.Remaining > 0 {
			req.Owner, req.Epoch = lost.Record.Owner, lost.Record.Epoch
			return s.Forget(ctx, req)
		}
		return result, err
	}}
}

func reversesBatch(s lease.Store) lease.Store {
	reverse := func(outcomes []lease.Outcome, err error) ([]lease.Outcome, error) {
		slices.Reverse(outcomes)
		return outcomes, err
	}
	return Override{
		Store: s,
		OnBatchRenew: func(ctx context.Context, reqs []lease.RenewRequest) ([]lease.Outcome, error) {
			return reverse(s.BatchRenew(ctx, reqs))
		},
		OnBatchRelease: func(ctx context.Context, reqs []lease.ReleaseRequest) ([]lease.Outcome, error) {
			return reverse(s.BatchRelease(ctx, reqs))
		},
	}
}

func reversesHistory(s lease.Store) lease.Store {
	return Override{Store: s, OnHistory: func(ctx context.Context, req lease.HistoryRequest) (lease.HistoryPage, error) {
		page, err := s.History(ctx, req)
		slices.Reverse(page.Entries)
		return page, err
	}}
}

func listsFinished(s lease.Store) lease.Store {
	return Override{Store: s, OnList: func(ctx context.Context, req lease.ListRequest) (lease.ListPage, error) {
		req.Selection = lease.AllRecords
		return s.List(ctx, req)
	}}
}
