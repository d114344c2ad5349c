package conformance

import (
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Each check below is listed with the rule that it verifies. The package comment explains how to read one.

func epochChecks() []Check {
	return []Check{
		{"the grant after an expiry has the next epoch", nextEpochAfterExpiry},
		{"the grant after a release has the next epoch", nextEpochAfterRelease},
		{"epochs start at 1, increase by one and never repeat", epochsNeverRepeat},
		{"all mutations by a superseded holder are rejected", supersededIsRejected},
	}
}

func nextEpochAfterExpiry(t *checkRun) {
	a := t.claimant("a")
	b := t.claimant("b")
	a.granted(1)
	t.advance(ttl + time.Hour)
	b.granted(2)
	t.advance(ttl)
	b.granted(3)
	t.wantState(b.read(), expectedRecord{owner: "b", epoch: 3, left: ttl})
}

func nextEpochAfterRelease(t *checkRun) {
	a := t.claimant("a")
	b := t.claimant("b")
	a.granted(1)
	t.wantSuccess(a.release(1))
	b.granted(2)
	t.wantSuccess(b.release(2))
	b.granted(3)
	t.wantState(b.read(), expectedRecord{owner: "b", epoch: 3, left: ttl})
}

// epochsNeverRepeat grants one key ten times, sometimes to the same owner twice in a row. The leases end in three
// ways in turn: by expiry, by release, and by expiry with a late release.
func epochsNeverRepeat(t *checkRun) {
	owners := []claimant{t.claimant("a"), t.claimant("b"), t.claimant("b"), t.claimant("c")}
	for i := range uint64(10) {
		owner := owners[i%4]
		epoch := i + 1
		owner.granted(epoch)
		t.wantHeld(t.claimant("z").acquire())
		switch i % 3 {
		case 0:
			t.advance(ttl)
		case 1:
			t.wantSuccess(owner.release(epoch))
		default:
			t.wantSuccess(owner.renew(epoch))
			t.wantSuccess(owner.forget(epoch))
			t.advance(2 * ttl)
			t.wantSuccess(owner.release(epoch))
		}
	}
	equal(t, "final epoch", owners[0].read().Record.Epoch, 10)
}

func supersededIsRejected(t *checkRun) {
	a := t.claimant("a")
	b := t.claimant("b")
	a.granted(1)
	t.advance(ttl)
	b.granted(2)

	t.advance(ttl / 2)
	// a is rejected with its own epoch and with b's, and each error describes b's lease.
	for _, epoch := range []uint64{1, 2} {
		for _, send := range []func(uint64) (lease.Result, error){a.renew, a.release, a.forget} {
			lost := t.wantLost(send(epoch))
			reported := lease.Result{Record: lost.Record, Now: a.read().Now, Remaining: lost.Remaining}
			t.wantState(reported, expectedRecord{owner: "b", epoch: 2, left: ttl / 2})
		}
	}

	t.wantHeld(a.acquire())
	t.wantState(b.read(), expectedRecord{owner: "b", epoch: 2, left: ttl / 2})
	t.wantSuccess(b.renew(2))
	t.wantSuccess(b.release(2))
	t.wantLost(a.release(1))
	t.wantLost(a.renew(1))
}
