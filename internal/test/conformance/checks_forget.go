package conformance

// With Forget, an owner declares that the application state written so far counts as erased. The store records the
// owner's epoch as the key's "floor", [lease.Record.ForgottenAtEpoch].
//
// Each check below is listed with the rule that it verifies. In a check, a and b are two owners that use the same key.
// a.granted(1) acquires it and expects epoch 1. The argument of renew, release and forget is also the epoch.

func forgetChecks() []Check {
	return []Check{
		{"only the holder of an unexpired lease can forget", onlyTheHolderForgets},
		{"the forgotten epoch outlives its holder and never decreases", floorStays},
		{"forget is idempotent", forgetIsIdempotent},
	}
}

// onlyTheHolderForgets tries every forget that must be rejected, and expects the floor to stay 0.
func onlyTheHolderForgets(t *checkRun) {
	a := t.claimant("a")
	b := t.claimant("b")
	t.wantLost(a.forget(1)) // the key was never granted

	a.granted(1)
	t.wantLost(b.forget(1)) // the wrong owner
	t.wantLost(a.forget(2)) // the wrong epoch

	t.advance(ttl)
	t.wantLost(a.forget(1)) // the lease has expired
	t.wantState(a.read(), expectedRecord{owner: "a", epoch: 1})

	b.granted(2)
	t.wantLost(a.forget(1)) // a previous owner, with its own epoch
	t.wantLost(a.forget(2)) // and with that of its successor

	t.wantSuccess(b.release(2))
	t.wantLost(b.forget(2)) // the lease was released
	t.wantState(b.read(), expectedRecord{owner: "b", epoch: 2})
}

// floorStays sets the floor, and follows it through two changes of owner.
func floorStays(t *checkRun) {
	a := t.claimant("a")
	b := t.claimant("b")
	a.granted(1)
	forgot := t.wantSuccess(a.forget(1))
	t.wantState(forgot, expectedRecord{owner: "a", epoch: 1, left: ttl, floor: 1})
	t.wantChanged(forgot)

	// The floor survives a renewal, a release and the next grant.
	t.wantState(t.wantSuccess(a.renew(1)), expectedRecord{owner: "a", epoch: 1, left: ttl, floor: 1})
	t.wantState(t.wantSuccess(a.release(1)), expectedRecord{owner: "a", epoch: 1, floor: 1})
	equal(t, "forgotten epoch at the next grant", b.granted(2).Record.ForgottenAtEpoch, 1)
	t.wantState(b.read(), expectedRecord{owner: "b", epoch: 2, left: ttl, floor: 1})

	// The new owner can raise it, and the previous owner cannot lower it again.
	t.wantLost(a.forget(1))
	t.wantState(t.wantSuccess(b.forget(2)), expectedRecord{owner: "b", epoch: 2, left: ttl, floor: 2})
	t.wantLost(a.forget(1))

	// It also survives an expiry.
	t.advance(ttl)
	equal(t, "forgotten epoch after an expiry", a.granted(3).Record.ForgottenAtEpoch, 2)
	t.wantState(a.read(), expectedRecord{owner: "a", epoch: 3, left: ttl, floor: 2})
}

func forgetIsIdempotent(t *checkRun) {
	a := t.claimant("a")
	a.granted(1)
	t.wantSuccess(a.forget(1))
	again := t.wantSuccess(a.forget(1))
	t.wantState(again, expectedRecord{owner: "a", epoch: 1, left: ttl, floor: 1})
	equal(t, "changed", again.Changed, false)
	equal(t, "number of entries", len(a.history()), 2) // the grant, and one forget
}
