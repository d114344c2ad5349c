package leasetest_test

import (
	"maps"
	"testing"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

type brokenCase struct {
	wrap func(lease.Store) lease.Store
	// mustFail lists the checks that detect the bug, and mustPass some unrelated ones.
	mustFail []string
	mustPass []string
}

// brokenStores returns a case for each of [leasetest.BrokenStores] and flawedStores.
func brokenStores(t *testing.T) map[string]brokenCase {
	t.Helper()
	cases := map[string]brokenCase{}
	for _, part := range []map[string]brokenCase{brokenGrants(), brokenHolding(), brokenWaiting()} {
		maps.Copy(cases, part)
	}
	wraps := leasetest.BrokenStores()
	for name, c := range cases {
		if c.wrap = wraps[name]; c.wrap == nil {
			t.Fatalf("unknown broken store %s", name)
		}
		cases[name] = c
	}
	if len(wraps) != len(cases) {
		t.Errorf("%d broken stores have %d cases", len(wraps), len(cases))
	}
	maps.Copy(cases, flawedStores())
	return cases
}

func brokenGrants() map[string]brokenCase {
	return map[string]brokenCase{
		"EvictsHolder": {
			mustFail: []string{"an unexpired lease excludes everyone else", "an unexpired lease excludes its own holder", "exactly one of many concurrent acquires succeeds"},
			mustPass: []string{"the grant after an expiry has the next epoch", "a renewal with the wrong owner or epoch is rejected"},
		},
		"AdmitsHolderAgain": {
			mustFail: []string{"an unexpired lease excludes its own holder"},
			mustPass: []string{"an unexpired lease excludes everyone else", "a lease expires exactly at its expiry time"},
		},
		"ConstantEpoch": {
			mustFail: []string{"the grant after an expiry has the next epoch", "the grant after a release has the next epoch", "epochs start at 1, increase by one and never repeat", "all mutations by a superseded holder are rejected"},
			mustPass: []string{"an unexpired lease excludes everyone else", "a renewal never shortens a lease"},
		},
		"GrantsRetryAgain": {
			mustFail: []string{"a retried acquire is lost after its grant has ended", "a retried acquire is lost after a grant to another owner", "a request ID is remembered while its grant is in the history"},
			mustPass: []string{"a retried acquire returns its original grant while that is held", "an unexpired lease excludes everyone else"},
		},
		"IgnoresRequestIDs": {
			mustFail: []string{"a retried acquire returns its original grant while that is held", "request IDs are validated"},
			mustPass: []string{"an unexpired lease excludes its own holder"},
		},
		"ExpiresEarly": {
			mustFail: []string{"a lease expires exactly at its expiry time", "an unexpired lease excludes everyone else"},
			mustPass: []string{"the grant after a release has the next epoch", "a renewal at or after the expiry is rejected", "keys are independent"},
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
			mustFail: []string{"a renewal with the wrong owner or epoch is rejected", "all mutations by a superseded holder are rejected"},
			mustPass: []string{"a renewal at or after the expiry is rejected", "an unexpired lease excludes everyone else"},
		},
		"RenewsAfterExpiry": {
			mustFail: []string{"a renewal at or after the expiry is rejected"},
			mustPass: []string{"a renewal with the wrong owner or epoch is rejected", "all mutations by a superseded holder are rejected"},
		},
		"ShortensLease": {
			mustFail: []string{"a renewal never shortens a lease"},
			mustPass: []string{"a renewal extends the lease by its TTL from now and keeps the epoch"},
		},
		"OverstatesRemaining": {
			mustFail: []string{"the remaining time is between zero and the requested TTL", "a renewal extends the lease by its TTL from now and keeps the epoch"},
			mustPass: []string{"a renewal at or after the expiry is rejected"},
		},
		"ReleasesForAnyone": {
			mustFail: []string{"a release with the wrong owner or epoch is rejected", "all mutations by a superseded holder are rejected"},
			mustPass: []string{"a release ends the lease immediately", "releasing a released or expired lease is a no-op"},
		},
		"ReleasesOnce": {
			mustFail: []string{"releasing a released or expired lease is a no-op"},
			mustPass: []string{"a release ends the lease immediately", "a release with the wrong owner or epoch is rejected"},
		},
		"DropsFloor": {
			mustFail: []string{"the forgotten epoch outlives its holder and never decreases"},
			mustPass: []string{"only the holder of an unexpired lease can forget", "forget is idempotent"},
		},
		"ForgetsForAnyone": {
			mustFail: []string{"only the holder of an unexpired lease can forget", "all mutations by a superseded holder are rejected"},
			mustPass: []string{"forget is idempotent"},
		},
		"ReversesBatch": {
			mustFail: []string{"batch renewals have independent outcomes, in request order", "batch renewals of one key are applied in order", "batch releases have independent outcomes, in request order"},
			mustPass: []string{"a batch has at most 1000 renewals", "a batch has at most 1000 releases"},
		},
		"ReversesHistory": {
			mustFail: []string{"history lists every applied operation in order", "global history is consistent with per-key history", "history pagination is complete"},
			mustPass: []string{"an unexpired lease excludes everyone else"},
		},
		"ListsExpired": {
			mustFail: []string{"a held-only list omits expired and released leases"},
			mustPass: []string{"list filters by byte prefix and sorts in byte order"},
		},
	}
}

func brokenWaiting() map[string]brokenCase {
	const inOrder, overtakes = "a release grants the key to waiters in FIFO order", "a non-waiting acquire does not overtake waiters"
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
