package leasetest

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Each check below is listed with the rule that it verifies. [checkRun] explains how to read one.

func batchChecks() []Check {
	return []Check{
		{"batch renewals have independent outcomes, in request order", batchInOrder},
		{"batch renewals of one key are applied in order", batchOfOneKey},
		{"a batch has at most 1000 renewals", batchSize},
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
		return make([]lease.Outcome, len(reqs))
	}
	return outcomes
}

func batchInOrder(t *checkRun) {
	a := t.claimant("a")
	b := t.claimant("b")
	keys := []string{t.key("1"), t.key("2"), t.key("3"), t.key("never"), t.key("over")}
	for _, key := range keys[:3] {
		a.forKey(key).granted(1)
	}

	a.forKey(keys[4]).forTTL(lease.MinTTL).granted(1)
	t.advance(ttl / 2)
	out := t.batch(
		a.forKey(keys[2]).renewal(1),
		b.forKey(keys[1]).renewal(1),
		a.forKey(keys[3]).renewal(1),
		a.forKey(keys[0]).forTTL(time.Minute).renewal(1),
		a.forKey(keys[1]).forTTL(0).renewal(1),
		a.forKey(keys[4]).renewal(1),
		a.forKey(keys[1]).renewal(1),
	)
	t.wantRenewed(out[0], keys[2], ttl)
	equal(t, "rejected key", t.wantLost(out[1].Result, out[1].Err).Record.Key, keys[1])
	equal(t, "unknown key", t.wantLost(out[2].Result, out[2].Err).Record.Key, keys[3])
	t.wantRenewed(out[3], keys[0], time.Minute)
	t.wantInvalid("ttl", out[4].Err)
	equal(t, "expired key", t.wantLost(out[5].Result, out[5].Err).Record.Key, keys[4])
	t.wantRenewed(out[6], keys[1], ttl)
	t.wantState(a.forKey(keys[0]).read(), expectedRecord{owner: "a", epoch: 1, left: time.Minute})
	t.wantState(a.forKey(keys[1]).read(), expectedRecord{owner: "a", epoch: 1, left: ttl})
}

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
	out := t.batch(a.renewal(1), a.forTTL(time.Minute).renewal(1), a.renewal(2), a.forTTL(time.Minute).renewal(1))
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
		return make([]lease.Outcome, len(reqs))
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
	keys := []string{t.key("1"), t.key("2"), t.key("3"), t.key("never"), t.key("4")}
	for _, i := range []int{0, 1, 2, 4} {
		a.forKey(keys[i]).granted(1)
	}

	named := a.forKey(keys[4]).releaseRequest(1)
	named.To = "b"
	out := t.releases(
		a.forKey(keys[2]).releaseRequest(1),
		b.forKey(keys[1]).releaseRequest(1),
		a.forKey(keys[3]).releaseRequest(1),
		a.forKey(keys[0]).releaseRequest(1),
		a.forKey(keys[1]).releaseRequest(0),
		named,
		a.forKey(keys[1]).releaseRequest(2),
	)
	t.wantReleased(out[0], keys[2])
	equal(t, "rejected key", t.wantLost(out[1].Result, out[1].Err).Record.Key, keys[1])
	equal(t, "unknown key", t.wantLost(out[2].Result, out[2].Err).Record.Key, keys[3])
	t.wantReleased(out[3], keys[0])
	t.wantInvalid("epoch", out[4].Err)
	t.wantInvalid("to", out[5].Err)
	t.wantLost(out[6].Result, out[6].Err)
	for _, held := range []string{keys[1], keys[4]} {
		t.wantState(a.forKey(held).read(), expectedRecord{owner: "a", epoch: 1, left: ttl})
	}
	b.forKey(keys[0]).granted(2)
}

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
	t.releases()
	reqs := make([]lease.ReleaseRequest, lease.MaxBatchRelease+1)
	for i := range reqs {
		reqs[i] = a.releaseRequest(1)
	}
	_, err := do(t, "oversized batch", func() ([]lease.Outcome, error) {
		return t.subject.Store.BatchRelease(t.ctx, reqs)
	})
	t.wantInvalid("releases", err)
	t.wantState(a.read(), expectedRecord{owner: "a", epoch: 1, left: ttl})
	for _, out := range t.releases(reqs[1:]...) {
		t.wantState(t.wantSuccess(out.Result, out.Err), expectedRecord{owner: "a", epoch: 1})
	}
}

func batchSize(t *checkRun) {
	a := t.claimant("a")
	a.granted(1)
	t.batch()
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
