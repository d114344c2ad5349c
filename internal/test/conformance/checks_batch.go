package conformance

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Each check below is listed with the rule that it verifies. The package comment explains how to read one. In short,
// a.granted(1) acquires a key as owner "a" and expects epoch 1, and a.renewal(1) only builds a request for epoch 1.

func batchChecks() []Check {
	return []Check{
		{"batch renewals have independent outcomes, in request order", batchInOrder},
		{"batch renewals of one key are applied in order", batchOfOneKey},
		{"a batch has at most 1000 renewals", renewalsSize},
		{"batch releases have independent outcomes, in request order", releasesInOrder},
		{"a batch release is safe to retry", releasesRepeated},
		{"a batch has at most 1000 releases", releasesSize},
	}
}

// batch sends a batch of renewals and expects one outcome for each.
func (t *checkRun) batch(reqs ...lease.RenewRequest) []lease.Outcome {
	outcomes, err := do(t, fmt.Sprintf("batch of %d renewals", len(reqs)), func() ([]lease.Outcome, error) {
		return t.subject.Store.BatchRenew(t.ctx, reqs)
	})
	if err != nil {
		t.failf("batch renew: %w", err)
	}
	equal(t, "number of outcomes", len(outcomes), len(reqs))
	if t.err != nil {
		return make([]lease.Outcome, len(reqs)) // so that the check can still index them
	}
	return outcomes
}

func batchInOrder(t *checkRun) {
	a := t.claimant("a")
	b := t.claimant("b")
	first, second, third := t.key("1"), t.key("2"), t.key("3")
	unknown, expired := t.key("never"), t.key("over")
	for _, key := range []string{first, second, third} {
		a.forKey(key).granted(1)
	}

	a.forKey(expired).forTTL(lease.MinTTL).granted(1)
	t.advance(ttl / 2)
	out := t.batch(
		a.forKey(third).renewal(1),
		b.forKey(second).renewal(1), // wrong owner
		a.forKey(unknown).renewal(1),
		a.forKey(first).forTTL(time.Minute).renewal(1),
		a.forKey(second).forTTL(0).renewal(1), // invalid TTL
		a.forKey(expired).renewal(1),
		a.forKey(second).renewal(1),
	)
	t.wantRenewed(out[0], third, ttl)
	equal(t, "rejected key", t.wantLost(out[1].Result, out[1].Err).Record.Key, second)
	equal(t, "unknown key", t.wantLost(out[2].Result, out[2].Err).Record.Key, unknown)
	t.wantRenewed(out[3], first, time.Minute)
	t.wantInvalid("ttl", out[4].Err)
	equal(t, "expired key", t.wantLost(out[5].Result, out[5].Err).Record.Key, expired)
	t.wantRenewed(out[6], second, ttl)
	t.wantState(a.forKey(first).read(), expectedRecord{owner: "a", epoch: 1, left: time.Minute})
	t.wantState(a.forKey(second).read(), expectedRecord{owner: "a", epoch: 1, left: ttl})
}

// wantRenewed expects that owner "a" has extended its lease of key at epoch 1, which now lasts for left.
func (t *checkRun) wantRenewed(out lease.Outcome, key string, left time.Duration) {
	result := t.wantSuccess(out.Result, out.Err)
	equal(t, "renewed key", result.Record.Key, key)
	t.wantChanged(result)
	t.wantState(result, expectedRecord{owner: "a", epoch: 1, left: left})
}

func batchOfOneKey(t *checkRun) {
	a := t.claimant("a")
	a.granted(1)
	t.advance(time.Second)
	out := t.batch(
		a.renewal(1),
		a.forTTL(time.Minute).renewal(1), // extends the lease further
		a.renewal(2),                     // wrong epoch
		a.forTTL(time.Minute).renewal(1), // changes nothing
	)
	t.wantRenewed(out[0], a.key, ttl)
	t.wantRenewed(out[1], a.key, time.Minute)
	t.wantLost(out[2].Result, out[2].Err)
	equal(t, "changed", t.wantSuccess(out[3].Result, out[3].Err).Changed, false)
	t.wantState(a.read(), expectedRecord{owner: "a", epoch: 1, left: time.Minute})
}

// releases sends a batch of releases and expects one outcome for each.
func (t *checkRun) releases(reqs ...lease.ReleaseRequest) []lease.Outcome {
	outcomes, err := do(t, fmt.Sprintf("batch of %d releases", len(reqs)), func() ([]lease.Outcome, error) {
		return t.subject.Store.BatchRelease(t.ctx, reqs)
	})
	if err != nil {
		t.failf("batch release: %w", err)
	}
	equal(t, "number of outcomes", len(outcomes), len(reqs))
	if t.err != nil {
		return make([]lease.Outcome, len(reqs)) // so that the check can still index them
	}
	return outcomes
}

func (t *checkRun) wantReleased(out lease.Outcome, key string) {
	result := t.wantSuccess(out.Result, out.Err)
	equal(t, "released key", result.Record.Key, key)
	t.wantChanged(result)
	t.wantState(result, expectedRecord{owner: "a", epoch: 1})
}

func releasesInOrder(t *checkRun) {
	a := t.claimant("a")
	b := t.claimant("b")
	first, second, third, fourth := t.key("1"), t.key("2"), t.key("3"), t.key("4")
	unknown := t.key("never")
	for _, key := range []string{first, second, third, fourth} {
		a.forKey(key).granted(1)
	}

	handoff := a.forKey(fourth).releaseRequest(1)
	handoff.To = "b"
	out := t.releases(
		a.forKey(third).releaseRequest(1),
		b.forKey(second).releaseRequest(1), // wrong owner
		a.forKey(unknown).releaseRequest(1),
		a.forKey(first).releaseRequest(1),
		a.forKey(second).releaseRequest(0), // invalid epoch
		handoff,                            // not allowed in a batch
		a.forKey(second).releaseRequest(2), // wrong epoch
	)
	t.wantReleased(out[0], third)
	equal(t, "rejected key", t.wantLost(out[1].Result, out[1].Err).Record.Key, second)
	equal(t, "unknown key", t.wantLost(out[2].Result, out[2].Err).Record.Key, unknown)
	t.wantReleased(out[3], first)
	t.wantInvalid("epoch", out[4].Err)
	t.wantInvalid("to", out[5].Err)
	t.wantLost(out[6].Result, out[6].Err)
	for _, held := range []string{second, fourth} {
		t.wantState(a.forKey(held).read(), expectedRecord{owner: "a", epoch: 1, left: ttl})
	}
	b.forKey(first).granted(2)
}

// releasesRepeated releases two keys twice. That changes nothing for the key that is still free, and is rejected
// for the one that b has taken in between.
func releasesRepeated(t *checkRun) {
	a := t.claimant("a")
	b := t.claimant("b")
	again := a.forKey(t.key("again"))
	taken := a.forKey(t.key("taken"))
	again.granted(1)
	taken.granted(1)
	out := t.releases(again.releaseRequest(1), again.releaseRequest(1), taken.releaseRequest(1))
	t.wantReleased(out[0], again.key)
	equal(t, "changed", t.wantSuccess(out[1].Result, out[1].Err).Changed, false)
	t.wantReleased(out[2], taken.key)
	b.forKey(taken.key).granted(2)
	out = t.releases(again.releaseRequest(1), taken.releaseRequest(1))
	equal(t, "changed", t.wantSuccess(out[0].Result, out[0].Err).Changed, false)
	equal(t, "owner", t.wantLost(out[1].Result, out[1].Err).Record.Owner, "b")
	t.wantState(b.forKey(taken.key).read(), expectedRecord{owner: "b", epoch: 2, left: ttl})
}

func releasesSize(t *checkRun) {
	a := t.claimant("a")
	a.granted(1)
	t.releases() // an empty batch is valid
	reqs := make([]lease.ReleaseRequest, lease.MaxBatchRelease+1)
	for i := range reqs {
		reqs[i] = a.releaseRequest(1)
	}
	_, err := do(t, "oversized batch", func() ([]lease.Outcome, error) {
		return t.subject.Store.BatchRelease(t.ctx, reqs)
	})
	t.wantInvalid("releases", err)
	t.wantState(a.read(), expectedRecord{owner: "a", epoch: 1, left: ttl})
	for _, out := range t.releases(reqs[1:]...) { // exactly the maximum
		t.wantState(t.wantSuccess(out.Result, out.Err), expectedRecord{owner: "a", epoch: 1})
	}
}

func renewalsSize(t *checkRun) {
	a := t.claimant("a")
	a.granted(1)
	t.batch() // an empty batch is valid
	t.advance(time.Second)
	reqs := make([]lease.RenewRequest, lease.MaxBatchRenew)
	for i := range reqs {
		reqs[i] = a.renewal(1)
	}

	for _, out := range t.batch(reqs...) {
		t.wantState(t.wantSuccess(out.Result, out.Err), expectedRecord{owner: "a", epoch: 1, left: ttl})
	}
	t.advance(time.Second)
	_, err := do(t, "oversized batch", func() ([]lease.Outcome, error) {
		return t.subject.Store.BatchRenew(t.ctx, append(reqs, a.renewal(1)))
	})
	t.wantInvalid("renewals", err)
	t.wantState(a.read(), expectedRecord{owner: "a", epoch: 1, left: ttl - time.Second})
}
