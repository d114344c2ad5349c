package conformance_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/internal/test/conformance"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// This file tests the conformance checks themselves. Each case wraps a correct store to give it one bug, and
// TestBrokenStoresFail runs the checks against it. The cases with CamelCase names get their wrappers from
// [conformance.BrokenStores]. Those of flawedStores are below: each replaces one method with a [leasetest.Override].

type brokenCase struct {
	wrap func(lease.Store) lease.Store
	// mustFail lists the checks that detect the bug, and mustPass some unrelated ones.
	mustFail []string
	mustPass []string
}

// brokenStores returns a case for each of [conformance.BrokenStores] and flawedStores.
func brokenStores(t *testing.T) map[string]brokenCase {
	t.Helper()
	cases := map[string]brokenCase{}
	for _, part := range []map[string]brokenCase{brokenGrants(), brokenHolding(), brokenSessions(), brokenWaiting()} {
		maps.Copy(cases, part)
	}

	wraps := conformance.BrokenStores()
	for name, c := range cases {
		c.wrap = wraps[name]
		if c.wrap == nil {
			t.Fatalf("unknown broken store %s", name)
		}
		cases[name] = c
	}

	if len(wraps) != len(cases) {
		t.Errorf("%d broken stores have %d cases, want one each", len(wraps), len(cases))
	}
	maps.Copy(cases, flawedStores())
	return cases
}

func brokenGrants() map[string]brokenCase {
	return map[string]brokenCase{
		"EvictsHolder": {
			mustFail: []string{
				"an unexpired lease excludes everyone else",
				"an unexpired lease excludes its own holder",
				"exactly one of many concurrent acquires succeeds",
			},
			mustPass: []string{
				"the grant after an expiry has the next epoch",
				"a renewal with the wrong owner or epoch is rejected",
			},
		},
		"AdmitsHolderAgain": {
			mustFail: []string{"an unexpired lease excludes its own holder"},
			mustPass: []string{
				"an unexpired lease excludes everyone else",
				"a lease expires exactly at its expiry time",
			},
		},
		"ConstantEpoch": {
			mustFail: []string{
				"the grant after an expiry has the next epoch",
				"the grant after a release has the next epoch",
				"epochs start at 1, increase by one and never repeat",
				"all mutations by a superseded holder are rejected",
			},
			mustPass: []string{"an unexpired lease excludes everyone else", "a renewal never shortens a lease"},
		},
		"GrantsRetryAgain": {
			mustFail: []string{
				"a retried acquire is lost after its grant has ended",
				"a retried acquire is lost after a grant to another owner",
				"a request ID is remembered while its grant is in the history",
			},
			mustPass: []string{
				"a retried acquire returns its original grant while that is held",
				"an unexpired lease excludes everyone else",
			},
		},
		"IgnoresRequestIDs": {
			mustFail: []string{
				"a retried acquire returns its original grant while that is held",
				"request IDs are validated",
			},
			mustPass: []string{"an unexpired lease excludes its own holder"},
		},
		"ExpiresEarly": {
			mustFail: []string{
				"a lease expires exactly at its expiry time",
				"an unexpired lease excludes everyone else",
			},
			mustPass: []string{
				"the grant after a release has the next epoch",
				"a renewal at or after the expiry is rejected",
				"keys are independent",
			},
		},
		"ClampsTTL": {
			mustFail: []string{"TTLs are validated to the millisecond"},
			mustPass: []string{"keys are validated", "a lease expires exactly at its expiry time"},
		},
		"KeepsAttributes": {
			mustFail: []string{"attributes belong to the grant and are replaced by the next"},
			mustPass: []string{"attributes are validated", "the grant after an expiry has the next epoch"},
		},
	}
}

func brokenHolding() map[string]brokenCase {
	return map[string]brokenCase{
		"RenewsForAnyone": {
			mustFail: []string{
				"a renewal with the wrong owner or epoch is rejected",
				"all mutations by a superseded holder are rejected",
			},
			mustPass: []string{
				"a renewal at or after the expiry is rejected",
				"an unexpired lease excludes everyone else",
			},
		},
		"RenewsAfterExpiry": {
			mustFail: []string{"a renewal at or after the expiry is rejected"},
			mustPass: []string{
				"a renewal with the wrong owner or epoch is rejected",
				"all mutations by a superseded holder are rejected",
			},
		},
		"ShortensLease": {
			mustFail: []string{"a renewal never shortens a lease"},
			mustPass: []string{"a renewal extends the lease by its TTL from now and keeps the epoch"},
		},
		"OverstatesRemaining": {
			mustFail: []string{
				"the remaining time is between zero and the requested TTL",
				"a renewal extends the lease by its TTL from now and keeps the epoch",
			},
			mustPass: []string{"a renewal at or after the expiry is rejected"},
		},
		"ReleasesForAnyone": {
			mustFail: []string{
				"a release with the wrong owner or epoch is rejected",
				"all mutations by a superseded holder are rejected",
			},
			mustPass: []string{
				"a release ends the lease immediately",
				"releasing a released or expired lease is a no-op",
			},
		},
		"ReleasesOnce": {
			mustFail: []string{"releasing a released or expired lease is a no-op"},
			mustPass: []string{
				"a release ends the lease immediately",
				"a release with the wrong owner or epoch is rejected",
			},
		},
		"DropsFloor": {
			mustFail: []string{"the forgotten epoch outlives its holder and never decreases"},
			mustPass: []string{"only the holder of an unexpired lease can forget", "forget is idempotent"},
		},
		"ForgetsForAnyone": {
			mustFail: []string{
				"only the holder of an unexpired lease can forget",
				"all mutations by a superseded holder are rejected",
			},
			mustPass: []string{"forget is idempotent"},
		},
		"ReversesBatch": {
			mustFail: []string{
				"batch renewals have independent outcomes, in request order",
				"batch renewals of one key are applied in order",
				"batch releases have independent outcomes, in request order",
			},
			mustPass: []string{"a batch has at most 1000 renewals", "a batch has at most 1000 releases"},
		},
		"ReversesHistory": {
			mustFail: []string{
				"history lists every applied operation in order",
				"global history is consistent with per-key history",
				"history pagination is complete",
			},
			mustPass: []string{"an unexpired lease excludes everyone else"},
		},
		"ListsExpired": {
			mustFail: []string{"a held-only list omits expired and released leases"},
			mustPass: []string{"list filters by byte prefix and sorts in byte order"},
		},
	}
}

func brokenSessions() map[string]brokenCase {
	const extends = "a session extends its attached leases and no others"
	return map[string]brokenCase{
		"FeignsAttachment": {
			mustFail: []string{extends, "an attached lease keeps its own later expiry"},
			mustPass: []string{"a renewal never shortens a lease"},
		},
		"ResumesSession": {
			mustFail: []string{"an expired session never resumes", "only its owner can use a session"},
			mustPass: []string{extends},
		},
		"HidesDetached": {
			mustFail: []string{
				"a session reports detached keys until they are acknowledged",
				"a session reports any number of detachments in pages",
			},
			mustPass: []string{extends},
		},
		"EndsAtFirstPage": {
			mustFail: []string{"a session reports any number of detachments in pages"},
			mustPass: []string{extends},
		},
		"EchoesAcknowledged": {
			mustFail: []string{"a session shows what another caller has acknowledged"},
			mustPass: []string{extends},
		},
		"SkipsSessionReleases": {
			mustFail: []string{"a session renewal applies its releases first"},
			mustPass: []string{extends},
		},
	}
}

func brokenWaiting() map[string]brokenCase {
	const inOrder = "a release grants the key to waiters in FIFO order"
	const overtakes = "a non-waiting acquire does not overtake waiters"
	return map[string]brokenCase{
		"PollsWithoutQueue": {
			mustFail: []string{inOrder, overtakes, "a timed-out wait reports its queue position"},
			mustPass: []string{"wait durations are validated", "an unexpired lease excludes everyone else"},
		},
		"GrantsCanceledWaiter": {
			mustFail: []string{"a canceled waiter is not granted the key"},
			mustPass: []string{inOrder, overtakes},
		},
		"HidesQueuePosition": {
			mustFail: []string{"a timed-out wait reports its queue position"},
			mustPass: []string{inOrder, overtakes},
		},
		"ForgetsQueuePosition": {
			mustFail: []string{"a retried wait keeps its queue position"},
			mustPass: []string{inOrder, overtakes},
		},
		"OmitsSentAt": {
			mustFail: []string{"a grant after a wait is timed on the caller's clock"},
			mustPass: []string{inOrder, overtakes},
		},
		"OverstatesSentAt": {
			mustFail: []string{"a grant after a wait is timed on the caller's clock"},
			mustPass: []string{inOrder, overtakes},
		},
		"ReleasesToAnyone": {
			mustFail: []string{"a targeted release bypasses the queue, but only for a waiter"},
			mustPass: []string{inOrder, overtakes},
		},
		"ClampsWait": {
			mustFail: []string{"wait durations are validated"},
			mustPass: []string{inOrder, overtakes},
		},
		"NoHandoffOnExpiry": {
			mustFail: []string{"an expiry grants the key to the first waiter"},
			mustPass: []string{inOrder, "a canceled waiter is not granted the key"},
		},
	}
}

// flawedStores returns a broken store for each check that [conformance.BrokenStores] does not cover.
func flawedStores() map[string]brokenCase {
	return map[string]brokenCase{
		"ignores contexts": {wrap: ignoresContexts, mustFail: []string{"a call with a canceled context has no effect"}},
		"splits batches":   {wrap: splitsBatches, mustFail: []string{"a batch has at most 1000 renewals"}},
		"splits releases":  {wrap: splitsReleases, mustFail: []string{"a batch has at most 1000 releases"}},
		"releases for anyone, in batches": {
			wrap: releasesForAnyone,
			mustFail: []string{
				"batch releases have independent outcomes, in request order",
				"a batch release is safe to retry",
			},
			mustPass: []string{"a batch has at most 1000 releases"},
		},
		"unknown keys are errors": {
			wrap:     rejectsUnknownKeys,
			mustFail: []string{"reading an unknown key returns epoch 0"},
		},
		"no stale reads": {wrap: rejectsStaleReads, mustFail: []string{"stale reads succeed"}},
		"lists by path": {
			wrap:     listsByPath,
			mustFail: []string{"list filters by byte prefix and sorts in byte order"},
		},
		"drops the last result of a page": {
			wrap:     dropsLastResult,
			mustFail: []string{"list pagination is complete"},
			mustPass: []string{"history pagination is complete"},
		},
		"truncates long text": {
			wrap:     truncatesLongText,
			mustFail: []string{"keys are validated", "owners are validated", "attributes are validated"},
		},
		"clamps pages": {wrap: clampsPages, mustFail: []string{"page sizes, prefixes and page tokens are validated"}},
		"folds case": {
			wrap:     foldsCase,
			mustFail: []string{"keys are independent"},
		},
		"shares attributes": {wrap: sharesAttributes, mustFail: []string{"results are copies"}},
		"request ids are global": {
			wrap:     globalRequestIDs,
			mustFail: []string{"a request ID is scoped to its owner and key"},
		},
		"keeps no renewals": {
			wrap:     keepsNoRenewals,
			mustFail: []string{"history retains a key's latest renewals without displacing grants"},
		},
		"records only extending renewals": {
			wrap:     recordsOnlyExtensions,
			mustFail: []string{"history includes renewals that do not extend the lease"},
			mustPass: []string{
				"history lists every applied operation in order",
				"history omits rejected operations and no-ops",
			},
		},
		"ignores the history prefix": {
			wrap:     ignoresHistoryPrefix,
			mustFail: []string{"history filters by key or byte prefix"},
		},
		"ignores FromIndex": {
			wrap:     ignoresFromIndex,
			mustFail: []string{"history starts at the requested index"},
			mustPass: []string{"history filters by key or byte prefix"},
		},
		"keeps few grants": {
			wrap:     keepsFewGrants,
			mustFail: []string{"history retains a key's latest grants in full"},
		},
		"forget always reports a change": {wrap: forgetsAgain, mustFail: []string{"forget is idempotent"}},
	}
}

func ignoresContexts(s lease.Store) lease.Store {
	return leasetest.Override{
		Store: s,
		OnAcquire: func(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
			return s.Acquire(context.WithoutCancel(ctx), req)
		},
	}
}

func forgetsAgain(s lease.Store) lease.Store {
	return leasetest.Override{
		Store: s,
		OnForget: func(ctx context.Context, req lease.ForgetRequest) (lease.Result, error) {
			result, err := s.Forget(ctx, req)
			result.Changed = err == nil
			return result, err
		},
	}
}

// splitsBatches accepts an oversized batch, which it should reject, by applying it in parts.
func splitsBatches(s lease.Store) lease.Store {
	return leasetest.Override{
		Store: s,
		OnBatchRenew: func(ctx context.Context, reqs []lease.RenewRequest) ([]lease.Outcome, error) {
			var all []lease.Outcome
			for part := range slices.Chunk(reqs, lease.MaxBatchRenew) {
				outcomes, err := s.BatchRenew(ctx, part)
				if err != nil {
					return nil, err
				}
				all = append(all, outcomes...)
			}
			return all, nil
		},
	}
}

func splitsReleases(s lease.Store) lease.Store {
	return leasetest.Override{
		Store: s,
		OnBatchRelease: func(ctx context.Context, reqs []lease.ReleaseRequest) ([]lease.Outcome, error) {
			var all []lease.Outcome
			for part := range slices.Chunk(reqs, lease.MaxBatchRelease) {
				outcomes, err := s.BatchRelease(ctx, part)
				if err != nil {
					return nil, err
				}
				all = append(all, outcomes...)
			}
			return all, nil
		},
	}
}

// releasesForAnyone releases the key's current lease, regardless of owner and epoch.
func releasesForAnyone(s lease.Store) lease.Store {
	return leasetest.Override{
		Store: s,
		OnBatchRelease: func(ctx context.Context, reqs []lease.ReleaseRequest) ([]lease.Outcome, error) {
			outcomes, err := s.BatchRelease(ctx, reqs)
			for i, outcome := range outcomes {
				lost, ok := errors.AsType[*lease.LostError](outcome.Err)
				if ok && lost.Record.Epoch > 0 {
					outcomes[i].Result, outcomes[i].Err = s.Release(ctx, lease.ReleaseRequest{
						Key:   reqs[i].Key,
						Owner: lost.Record.Owner,
						Epoch: lost.Record.Epoch,
					})
				}
			}
			return outcomes, err
		},
	}
}

func rejectsUnknownKeys(s lease.Store) lease.Store {
	return leasetest.Override{Store: s, OnGet: func(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
		result, err := s.Get(ctx, req)
		if err == nil && result.Record.Epoch == 0 {
			err = &lease.LostError{Record: result.Record}
		}
		return result, err
	}}
}

func rejectsStaleReads(s lease.Store) lease.Store {
	return leasetest.Override{Store: s, OnGet: func(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
		if req.Consistency == lease.Stale {
			return lease.Result{}, lease.ErrUnavailable
		}
		return s.Get(ctx, req)
	}}
}

// listsByPath treats a prefix as a directory.
func listsByPath(s lease.Store) lease.Store {
	return leasetest.Override{
		Store: s,
		OnList: func(ctx context.Context, req lease.ListRequest) (lease.ListPage, error) {
			page, err := s.List(ctx, req)
			page.Results = slices.DeleteFunc(page.Results, func(a lease.Result) bool {
				rest := strings.TrimPrefix(a.Record.Key, strings.TrimSuffix(req.Prefix, "/"))
				return rest != "" && !strings.HasPrefix(rest, "/")
			})
			return page, err
		},
	}
}

func dropsLastResult(s lease.Store) lease.Store {
	return leasetest.Override{
		Store: s,
		OnList: func(ctx context.Context, req lease.ListRequest) (lease.ListPage, error) {
			page, err := s.List(ctx, req)
			if page.NextPageToken != "" {
				page.Results = page.Results[:len(page.Results)-1]
			}
			return page, err
		},
	}
}

func truncatesLongText(s lease.Store) lease.Store {
	return leasetest.Override{
		Store: s,
		OnAcquire: func(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
			req.Key = req.Key[:min(len(req.Key), lease.MaxKeyBytes)]
			req.Owner = req.Owner[:min(len(req.Owner), lease.MaxOwnerBytes)]
			kept := map[string]string{}
			for name, value := range req.Attributes {
				if len(kept) < lease.MaxAttributes {
					kept[name] = value[:min(len(value), 100)]
				}
			}
			req.Attributes = kept
			return s.Acquire(ctx, req)
		},
	}
}

func clampsPages(s lease.Store) lease.Store {
	return leasetest.Override{
		Store: s,
		OnList: func(ctx context.Context, req lease.ListRequest) (lease.ListPage, error) {
			req.PageSize = min(max(req.PageSize, 0), lease.MaxPageSize)
			return s.List(ctx, req)
		},
	}
}

func foldsCase(s lease.Store) lease.Store {
	return leasetest.Override{
		Store: s,
		OnAcquire: func(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
			req.Key = strings.ToLower(req.Key)
			return s.Acquire(ctx, req)
		},
	}
}

// sharesAttributes returns the same map from every Get, so a caller's changes to it show up in later results.
func sharesAttributes(s lease.Store) lease.Store {
	shared := map[string]string{}
	return leasetest.Override{Store: s, OnGet: func(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
		result, err := s.Get(ctx, req)
		for name, value := range result.Record.Attributes {
			if _, known := shared[name]; !known {
				shared[name] = value
			}
		}
		result.Record.Attributes = shared
		return result, err
	}}
}

// globalRequestIDs returns a grant to any owner that presents its request ID.
func globalRequestIDs(s lease.Store) lease.Store {
	owners := map[string]string{}
	return leasetest.Override{
		Store: s,
		OnAcquire: func(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
			if req.RequestID != "" {
				if owner, known := owners[req.Key+req.RequestID]; known {
					req.Owner = owner
				}
				owners[req.Key+req.RequestID] = req.Owner
			}
			return s.Acquire(ctx, req)
		},
	}
}

func keepsNoRenewals(s lease.Store) lease.Store {
	return leasetest.Override{
		Store: s,
		OnHistory: func(ctx context.Context, req lease.HistoryRequest) (lease.HistoryPage, error) {
			page, err := s.History(ctx, req)
			page.Entries = slices.DeleteFunc(page.Entries, func(e lease.HistoryEntry) bool {
				return e.Op == lease.OpRenew
			})
			return page, err
		},
	}
}

// recordsOnlyExtensions omits a renewal that has the same time as the preceding operation.
func recordsOnlyExtensions(s lease.Store) lease.Store {
	return leasetest.Override{
		Store: s,
		OnHistory: func(ctx context.Context, req lease.HistoryRequest) (lease.HistoryPage, error) {
			page, err := s.History(ctx, req)
			var before lease.Instant
			page.Entries = slices.DeleteFunc(page.Entries, func(e lease.HistoryEntry) bool {
				moved := e.At != before
				before = e.At
				return e.Op == lease.OpRenew && !moved
			})
			return page, err
		},
	}
}

func ignoresHistoryPrefix(s lease.Store) lease.Store {
	return leasetest.Override{
		Store: s,
		OnHistory: func(ctx context.Context, req lease.HistoryRequest) (lease.HistoryPage, error) {
			req.Prefix = ""
			return s.History(ctx, req)
		},
	}
}

func ignoresFromIndex(s lease.Store) lease.Store {
	return leasetest.Override{
		Store: s,
		OnHistory: func(ctx context.Context, req lease.HistoryRequest) (lease.HistoryPage, error) {
			req.FromIndex = 0
			return s.History(ctx, req)
		},
	}
}

// keepsFewGrants limits the history to RetainedGrants entries, instead of that many grants with all their entries.
func keepsFewGrants(s lease.Store) lease.Store {
	return leasetest.Override{
		Store: s,
		OnHistory: func(ctx context.Context, req lease.HistoryRequest) (lease.HistoryPage, error) {
			page, err := s.History(ctx, req)
			page.Entries = page.Entries[max(0, len(page.Entries)-leasetest.RetainedGrants):]
			return page, err
		},
	}
}
