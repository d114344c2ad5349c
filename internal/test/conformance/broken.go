package conformance

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// BrokenStores returns named wrappers that each violate one guarantee of [lease.Store]. Use them to
// verify that a check can fail, or to see how an application behaves on an incorrect store.
func BrokenStores() map[string]func(lease.Store) lease.Store {
	return map[string]func(lease.Store) lease.Store{
		// Grants.
		"EvictsHolder":      acquires(evictsHolder),      // grants a held key by ending its lease
		"AdmitsHolderAgain": acquires(admitsHolderAgain), // two processes with one owner name both hold
		"ConstantEpoch":     acquires(constantEpoch),     // every grant has epoch 1: no fencing token
		"GrantsRetryAgain":  acquires(grantsRetryAgain),  // grants a retry again after its first grant ended
		"IgnoresRequestIDs": acquires(ignoresRequestIDs), // a retry is blocked by its own grant
		"ExpiresEarly":      acquires(expiresEarly),      // a lease ends a millisecond early
		"ClampsTTL":         acquires(clampsTTL),         // clamps an invalid TTL instead of rejecting it
		"KeepsAttributes":   acquires(keepsAttributes),   // a grant inherits the previous grant's attributes

		// Holding.
		"RenewsForAnyone":     renews(renewsForAnyone),     // a stale holder renews its successor's lease
		"RenewsAfterExpiry":   renews(renewsAfterExpiry),   // a renewal revives an expired lease
		"ShortensLease":       renews(shortensLease),       // a renewal moves the expiry earlier
		"OverstatesRemaining": renews(overstatesRemaining), // a renewal reports a millisecond too much
		"ReleasesForAnyone":   releases(releasesForAnyone), // a late release ends the successor's lease
		"ReleasesOnce":        releases(releasesOnce),      // rejects a retried release
		"DropsFloor":          dropsFloor,                  // the next grant resets ForgottenAtEpoch
		"ForgetsForAnyone":    forgetsForAnyone,            // a stale holder erases what its successor writes

		// Sessions.
		"FeignsAttachment":     renews(feignsAttachment),            // reports a session that does not extend the lease
		"ResumesSession":       renewsSession(resumesSession),       // renews an expired session, or that of another owner
		"HidesDetached":        renewsSession(hidesDetached),        // a holder keeps counting on a detached lease
		"EndsAtFirstPage":      renewsSession(endsAtFirstPage),      // counts only the detachments that fit in the page
		"EchoesAcknowledged":   renewsSession(echoesAcknowledged),   // another caller can hide a detachment from the holder
		"SkipsSessionReleases": renewsSession(skipsSessionReleases), // a session keeps the leases that were given up

		// Batches and reads.
		"ReversesBatch":   reversesBatch,   // the outcomes of a batch are in the wrong order
		"ReversesHistory": reversesHistory, // history is in the wrong order
		"ListsExpired":    listsExpired,    // HeldOnly includes expired leases

		// Waiting.
		"PollsWithoutQueue":    pollsWithoutQueue,              // waiters poll instead of queuing
		"GrantsCanceledWaiter": acquires(grantsCanceledWaiter), // grants the key to a canceled waiter
		"HidesQueuePosition":   acquires(hidesQueuePosition),   // a timed-out wait reports no queue position
		"ForgetsQueuePosition": acquires(forgetsQueuePosition), // a retried wait goes to the back of the queue
		"OmitsSentAt":          acquires(omitsSentAt),          // a result has no SentAt
		"OverstatesSentAt":     acquires(overstatesSentAt),     // SentAt is too late
		"ReleasesToAnyone":     releases(releasesToAnyone),     // a release to a waiter goes to the first waiter
		"ClampsWait":           acquires(clampsWait),           // clamps an invalid wait instead of rejecting it
		"NoHandoffOnExpiry":    acquires(noHandoffOnExpiry),    // hands off on release, but not on expiry
	}
}

// wrapper turns a correct store into a broken one.
type wrapper = func(lease.Store) lease.Store

// acquires returns a wrapper that replaces Acquire. The replacement receives the correct store. renews,
// releases and renewsSession do the same for their methods.
func acquires(acquire func(context.Context, lease.Store, lease.AcquireRequest) (lease.Result, error)) wrapper {
	return func(s lease.Store) lease.Store {
		return leasetest.Override{
			Store: s,
			OnAcquire: func(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
				return acquire(ctx, s, req)
			},
		}
	}
}

func renews(renew func(context.Context, lease.Store, lease.RenewRequest) (lease.Result, error)) wrapper {
	return func(s lease.Store) lease.Store {
		return leasetest.Override{
			Store: s,
			OnRenew: func(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
				return renew(ctx, s, req)
			},
		}
	}
}

func releases(release func(context.Context, lease.Store, lease.ReleaseRequest) (lease.Result, error)) wrapper {
	return func(s lease.Store) lease.Store {
		return leasetest.Override{
			Store: s,
			OnRelease: func(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
				return release(ctx, s, req)
			},
		}
	}
}

// evictsHolder releases the current lease instead of waiting for it.
func evictsHolder(ctx context.Context, s lease.Store, req lease.AcquireRequest) (lease.Result, error) {
	req.Wait = 0
	result, err := s.Acquire(ctx, req)
	if held, ok := errors.AsType[*lease.HeldError](err); ok {
		return evict(ctx, s, held, req)
	}
	return result, err
}

// evict releases the lease that held describes in its owner's name, and then acquires the key.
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
	result.Record.Epoch = min(result.Record.Epoch, 1) // stays 0 after an error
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
		req.Owner = lost.Record.Owner
		req.Epoch = lost.Record.Epoch
		return s.Renew(ctx, req)
	}
	return result, err
}

// renewsAfterExpiry fabricates a successful result if the caller's own lease has ended.
func renewsAfterExpiry(ctx context.Context, s lease.Store, req lease.RenewRequest) (lease.Result, error) {
	result, err := s.Renew(ctx, req)
	lost, ok := errors.AsType[*lease.LostError](err)
	if !ok || lost.Record.Owner != req.Owner || lost.Record.Epoch != req.Epoch {
		return result, err
	}
	result, err = s.Get(ctx, lease.GetRequest{Key: req.Key})
	result.Record.LeaseUntil = result.Now.Add(req.TTL)
	result.Remaining = req.TTL
	result.Changed = true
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
		req.Owner = lost.Record.Owner
		req.Epoch = lost.Record.Epoch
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

// dropsFloor hides a ForgottenAtEpoch that was set under an earlier grant.
func dropsFloor(s lease.Store) lease.Store {
	drop := func(result lease.Result, err error) (lease.Result, error) {
		if result.Record.ForgottenAtEpoch < result.Record.Epoch {
			result.Record.ForgottenAtEpoch = 0
		}
		return result, err
	}
	return leasetest.Override{
		Store: s,
		OnAcquire: func(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
			return drop(s.Acquire(ctx, req))
		},
		OnGet: func(ctx context.Context, req lease.GetRequest) (lease.Result, error) { return drop(s.Get(ctx, req)) },
	}
}

func forgetsForAnyone(s lease.Store) lease.Store {
	return leasetest.Override{
		Store: s,
		OnForget: func(ctx context.Context, req lease.ForgetRequest) (lease.Result, error) {
			result, err := s.Forget(ctx, req)
			if lost, ok := errors.AsType[*lease.LostError](err); ok && lost.Remaining > 0 {
				req.Owner = lost.Record.Owner
				req.Epoch = lost.Record.Epoch
				return s.Forget(ctx, req)
			}
			return result, err
		},
	}
}

func reversesBatch(s lease.Store) lease.Store {
	reverse := func(outcomes []lease.Outcome, err error) ([]lease.Outcome, error) {
		slices.Reverse(outcomes)
		return outcomes, err
	}
	return leasetest.Override{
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
	return leasetest.Override{
		Store: s,
		OnHistory: func(ctx context.Context, req lease.HistoryRequest) (lease.HistoryPage, error) {
			page, err := s.History(ctx, req)
			slices.Reverse(page.Entries)
			return page, err
		},
	}
}

func listsExpired(s lease.Store) lease.Store {
	return leasetest.Override{
		Store: s,
		OnList: func(ctx context.Context, req lease.ListRequest) (lease.ListPage, error) {
			req.Selection = lease.AllRecords
			return s.List(ctx, req)
		},
	}
}
