package leasetest_test

import (
	"maps"
	"testing"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

type brokenCase struct {
	wrap func(lease.Store) lease.Store
	// red are checks that have to fail, green some that are about something else.
	red   []string
	green []string
}

// brokenStores are all broken stores: those of the package, and flawed ones for the checks that
// none of these is about.
func brokenStores(t *testing.T) map[string]brokenCase {
	t.Helper()
	cases := map[string]brokenCase{}
	for _, part := range []map[string]brokenCase{brokenGrants(), brokenHolding(), brokenWaiting()} {
		maps.Copy(cases, part)
	}
	wraps := leasetest.BrokenStores()
	for name, c := range cases {
		if c.wrap = wraps[name]; c.wrap == nil {
			t.Fatalf("there is no broken store %s", name)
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
			red:   []string{"an unexpired lease excludes everyone else", "an unexpired lease excludes its own holder", "exactly one of many concurrent acquires succeeds"},
			green: []string{"the grant after an expiry has the next epoch", "a renewal with the wrong owner or epoch is rejected"},
		},
		"AdmitsHolderAgain": {
			red:   []string{"an unexpired lease excludes its own holder"},
			green: []string{"an unexpired lease excludes everyone else", "a lease expires exactly at its expiry time"},
		},
		"ConstantEpoch": {
			red:   []string{"the grant after an expiry has the next epoch", "the grant after a release has the next epoch", "epochs start at 1, increase by one and never repeat", "all mutations by a superseded holder are rejected"},
			green: []string{"an unexpired lease excludes everyone else", "a renewal never shortens a lease"},
		},
		"GrantsRetryAgain": {
			red:   []string{"a retried acquire is lost after its grant has ended", "a retried acquire is lost after a grant to another owner", "a request ID is remembered while its grant is in the history"},
			green: []string{"a retried acquire returns its original grant while that is held", "an unexpired lease excludes everyone else"},
		},
		"IgnoresRequestIDs": {
			red:   []string{"a retried acquire returns its original grant while that is held", "request IDs are validated"},
			green: []string{"an unexpired lease excludes its own holder"},
		},
		"ExpiresEarly": {
			red:   []string{"a lease expires exactly at its expiry time", "an unexpired lease excludes everyone else"},
			green: []string{"the grant after a release has the next epoch", "a renewal at or after the expiry is rejected", "keys are independent"},
		},
		"ClampsTTL": {
			red:   []string{"TTLs are validated to the millisecond"},
			green: []string{"keys are validated", "a lease expires exactly at its expiry time"},
		},
		"KeepsAttributes": {
			red:   []string{"attributes belong to the grant and are replaced by the next"},
			green: []string{"attributes are validated", "the grant after an expiry has the next epoch"},
		},
	}
}

func brokenHolding() map[string]brokenCase {
	return map[string]brokenCase{
		"RenewsForAnyone": {
			red:   []string{"a renewal with the wrong owner or epoch is rejected", "all mutations by a superseded holder are rejected"},
			green: []string{"a renewal at or after the expiry is rejected", "an unexpired lease excludes everyone else"},
		},
		"RenewsAfterExpiry": {
			red:   []string{"a renewal at or after the expiry is rejected"},
			green: []string{"a renewal with the wrong owner or epoch is rejected", "all mutations by a superseded holder are rejected"},
		},
		"ShortensLease": {
			red:   []string{"a renewal never shortens a lease"},
			green: []string{"a renewal extends the lease by its TTL from now and keeps the epoch"},
		},
		"OverstatesRemaining": {
			red:   []string{"the remaining time is between zero and the requested TTL", "a renewal extends the lease by its TTL from now and keeps the epoch"},
			green: []string{"a renewal at or after the expiry is rejected"},
		},
		"ReleasesForAnyone": {
			red:   []string{"a release with the wrong owner or epoch is rejected", "all mutations by a superseded holder are rejected"},
			green: []string{"a release ends the lease immediately", "releasing a released or expired lease is a no-op"},
		},
		"ReleasesOnce": {
			red:   []string{"releasing a released or expired lease is a no-op"},
			green: []string{"a release ends the lease immediately", "a release with the wrong owner or epoch is rejected"},
		},
		"DropsFloor": {
			red:   []string{"the forgotten epoch outlives its holder and never decreases"},
			green: []string{"only the holder of an unexpired lease can forget", "forget is idempotent"},
		},
		"ForgetsForAnyone": {
			red:   []string{"only the holder of an unexpired lease can forget", "all mutations by a superseded holder are rejected"},
			green: []string{"forget is idempotent"},
		},
		"ReversesBatch": {
			red:   []string{"batch renewals have independent outcomes, in request order", "batch renewals of one key are applied in order", "batch releases have independent outcomes, in request order"},
			green: []string{"a batch has at most 1000 renewals", "a batch has at most 1000 releases"},
		},
		"ReversesHistory": {
			red:   []string{"history lists every applied operation in order", "global history is consistent with per-key history", "history pagination is complete"},
			green: []string{"an unexpired lease excludes everyone else"},
		},
		"ListsExpired": {
			red:   []string{"a held-only list omits expired and released leases"},
			green: []string{"list filters by byte prefix and sorts in byte order"},
		},
	}
}

func brokenWaiting() map[string]brokenCase {
	const inOrder, overtakes = "a release grants the key to waiters in FIFO order", "a non-waiting acquire does not overtake waiters"
	return map[string]brokenCase{
		"PollsWithoutQueue": {
			red:   []string{inOrder, overtakes, "a timed-out wait reports its queue position"},
			green: []string{"wait durations are validated", "an unexpired lease excludes everyone else"},
		},
		"GrantsCanceledWaiter": {
			red:   []string{"a canceled waiter is not granted the key"},
			green: []string{inOrder, overtakes},
		},
		"HidesQueuePosition": {
			red:   []string{"a timed-out wait reports its queue position"},
			green: []string{inOrder, overtakes},
		},
		"ForgetsQueuePosition": {
			red:   []string{"a retried wait keeps its queue position"},
			green: []string{inOrder, overtakes},
		},
		"OmitsSentAt": {
			red:   []string{"a grant after a wait is timed on the caller's clock"},
			green: []string{inOrder, overtakes},
		},
		"OverstatesSentAt": {
			red:   []string{"a grant after a wait is timed on the caller's clock"},
			green: []string{inOrder, overtakes},
		},
		"ReleasesToAnyone": {
			red:   []string{"a targeted release bypasses the queue, but only for a waiter"},
			green: []string{inOrder, overtakes},
		},
		"ClampsWait": {
			red:   []string{"wait durations are validated"},
			green: []string{inOrder, overtakes},
		},
		"NoHandoffOnExpiry": {
			red:   []string{"an expiry grants the key to the first waiter"},
			green: []string{inOrder, "a canceled waiter is not granted the key"},
		},
	}
}
