package leasetest

func forgetChecks() []Check {
	return []Check{
		{"only the holder of an unexpired lease can forget", onlyTheHolderForgets},
		{"the forgotten epoch outlives its holder and never decreases", floorStays},
		{"forget is idempotent", forgetIsIdempotent},
	}
}

func onlyTheHolderForgets(t *checkRun) {
	a := t.claimant("a")
	b := t.claimant("b")
	t.lost(a.forget(1))
	a.granted(1)
	t.lost(b.forget(1))
	t.lost(a.forget(2))
	t.advance(ttl)
	t.lost(a.forget(1))
	t.wantState(a.read(), expectedRecord{owner: "a", epoch: 1})
	b.granted(2)
	t.lost(a.forget(1))
	t.lost(a.forget(2))
	t.done(b.release(2))
	t.lost(b.forget(2))
	t.wantState(b.read(), expectedRecord{owner: "b", epoch: 2})
}

func floorStays(t *checkRun) {
	a := t.claimant("a")
	b := t.claimant("b")
	a.granted(1)
	forgot := t.done(a.forget(1))
	t.wantState(forgot, expectedRecord{owner: "a", epoch: 1, left: ttl, floor: 1})
	t.changed(forgot)
	t.wantState(t.done(a.renew(1)), expectedRecord{owner: "a", epoch: 1, left: ttl, floor: 1})
	t.wantState(t.done(a.release(1)), expectedRecord{owner: "a", epoch: 1, floor: 1})
	equal(t, "forgotten epoch at the next grant", b.granted(2).Record.ForgottenAtEpoch, 1)
	t.wantState(b.read(), expectedRecord{owner: "b", epoch: 2, left: ttl, floor: 1})
	t.lost(a.forget(1))
	t.wantState(t.done(b.forget(2)), expectedRecord{owner: "b", epoch: 2, left: ttl, floor: 2})
	t.lost(a.forget(1))
	t.advance(ttl)
	equal(t, "forgotten epoch after an expiry", a.granted(3).Record.ForgottenAtEpoch, 2)
	t.wantState(a.read(), expectedRecord{owner: "a", epoch: 3, left: ttl, floor: 2})
}

func forgetIsIdempotent(t *checkRun) {
	a := t.claimant("a")
	a.granted(1)
	t.done(a.forget(1))
	again := t.done(a.forget(1))
	t.wantState(again, expectedRecord{owner: "a", epoch: 1, left: ttl, floor: 1})
	equal(t, "changed", again.Changed, false)
	equal(t, "number of entries", len(a.history()), 2)
}
