package check_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// These tests check that each checker finds the violations that it is meant to find.
//
// Each case is an edit of goodRun, and its name says what is wrong afterward. goodRun is a valid history of the key
// "k", with a TTL of 1 s:
//
//	   5 ms  "a" is granted epoch 1.
//	 305 ms  "a" renews, until 1305 ms.
//	 405 ms  "a" "forgets", which sets the key's "floor", its highest erased epoch, to 1.
//	 505 ms  "a" releases.
//	 605 ms  "b" is granted epoch 2, which expires at 1605 ms.
//	3005 ms  "c" is granted epoch 3, and releases it at 3105 ms.
//
// Constants such as aRenews name its operations. The cases use these helpers:
//
//	op(id, change), add(op)           change or append an operation
//	without(id), only(ids...)         remove operations
//	stored(i, entry(...))             inserts an entry into the history that the cluster stores
//	all(edits...)                     combines edits
//	at(time)                          converts a time to the cluster clock
//	rec(owner, epoch, expiry, floor)  is a record of "k"

func TestValidRunPasses(t *testing.T) {
	if v := runChecks(goodRun(), check.Options{}); v.Status() != check.Pass {
		t.Errorf("want PASS, got %s", v.Summary())
	}
}

// editedHistories returns edits that each add one violation to the good run, by the check that must report it.
func editedHistories() map[string]map[string]historyEdit {
	return map[string]map[string]historyEdit{
		"well-formed":  editedLines(),
		"local-views":  overlongViews(),
		"linearizable": editedResponses(),
		"fresh-reads": {
			"misses a grant": op(lastRead, func(o *history.Op) { o.Record = rec("b", 2, 1605*ms, 1) }),
			"misses a floor": op(bReads, func(o *history.Op) { o.Record.ForgottenAtEpoch = 0 }),
			"misses a renewal": op(bReads, func(o *history.Op) {
				o.Record.LeaseUntil = at(1005 * ms)
				o.Remaining = 580 * ms
			}),
			"misses a release": op(lastRead, func(o *history.Op) {
				o.Record.LeaseUntil = at(4005 * ms)
				o.Remaining = 700 * ms
			}),
		},
		"stale-reads": editedStaleReads(),
		"epochs":      editedEpochs(),
		"exclusion":   overlappingViews(),
		"fencing":     editedWrites(),
		"floor":       editedFloors(),
		"history":     editedStoredHistories(),
		"durability":  editedRecords(),
		"digests": {
			"one node diverges": func(r *history.Run) { r.Digests[1].Sum = "ab" },
			"one node reports two digests for an index": func(r *history.Run) {
				r.Digests = append(r.Digests, history.Digest{Node: "n3", Index: 16, Sum: "bc"})
			},
		},
		"watch": editedWatches(),
		"clock": editedClocks(),
		"liveness": {
			"a node never serves":              func(r *history.Run) { r.Recoveries[1].Served = -1 },
			"no response shows that it served": op(lastRead, func(o *history.Op) { o.Node = "n2" }),
			"a node serves too late": func(r *history.Run) {
				r.Recoveries[0].Served = 1700*ms + 20*time.Second + 1
			},
		},
	}
}

// editedStaleReads returns stale reads of a state that had never existed. Unedited, bReadsStale is sent at 520 ms, and
// shows the state at 305: epoch 1 of "a", with 1000 ms remaining.
func editedStaleReads() map[string]historyEdit {
	cases := map[string]historyEdit{
		"epoch of the future": op(bReadsStale, func(o *history.Op) { o.Record = rec("c", 3, 4005*ms, 1) }),
		"epoch never granted": op(bReadsStale, func(o *history.Op) { o.Record.Epoch = 9 }),
		"other owner":         op(bReadsStale, func(o *history.Op) { o.Record.Owner = "z" }),
		"floor without a forget": op(bReadsStale, func(o *history.Op) {
			o.Call = 310 * ms
			o.Return = 320 * ms
			o.Record.ForgottenAtEpoch = 1
		}),
		"expiry without an operation": op(bReadsStale, func(o *history.Op) {
			o.Record.LeaseUntil = at(1306 * ms)
			o.Remaining = 1001 * ms
		}),
		// A second attempt of the renewal could have set this expiry. Only the watch events show that it did not.
		"expiry without an event": all(
			op(aRenews, func(o *history.Op) { o.Attempts = 2 }),
			op(bReadsStale, func(o *history.Op) {
				o.Record.LeaseUntil = at(1306 * ms)
				o.Remaining = 1001 * ms
			}),
		),
		"expired early":      op(bReadsStale, func(o *history.Op) { o.Remaining = 0 }),
		"too little remains": op(bReadsStale, func(o *history.Op) { o.Remaining -= ms }),
		"too much remains":   op(bReadsStale, func(o *history.Op) { o.Remaining += 2 * ms }),
	}
	for what, change := range cases { // most are violations even without watch events
		if what != "expiry without an event" {
			cases[what+", without watchers"] = all(withoutWatchers, change)
		}
	}
	return cases
}

// editedResponses returns responses that a correct store cannot give in any order of the operations.
func editedResponses() map[string]historyEdit {
	return map[string]historyEdit{
		"granted while held": op(bIsRejected, func(o *history.Op) {
			o.Outcome = history.OK
			o.Changed = true
			o.Record = rec("b", 2, 1025*ms, 0)
			o.Remaining = time.Second
			o.Now = at(25 * ms)
		}),
		"granted 1 ms early": all(
			without(aReleases),
			op(bAcquires, func(o *history.Op) {
				o.Call = 1300 * ms
				o.Return = 1310 * ms
				o.Now = at(1304 * ms)
				o.Record.LeaseUntil = at(2304 * ms)
			}),
			without(aRenewsTooLate),
		),
		"renewed a millisecond late": all(
			only(aAcquires, aRenews),
			op(aRenews, func(o *history.Op) {
				o.Call = 1000 * ms
				o.Return = 1010 * ms
				o.Now = at(1006 * ms)
				o.Record.LeaseUntil = at(2006 * ms)
			}),
		),
		"grant with too much left": op(bAcquires, func(o *history.Op) { o.Remaining += ms }),
		"renewal that changes nothing and should": all(
			only(aAcquires, aRenews),
			op(aRenews, func(o *history.Op) {
				o.Changed = false
				o.Record.LeaseUntil = at(1005 * ms)
			}),
		),
		"a floor that is gone": op(lastRead, func(o *history.Op) { o.Record.ForgottenAtEpoch = 0 }),
		// 1002 ms before the expiry at 1005, the lease had not been granted yet. Rounding explains only 1 ms.
		"held by an older clock": all(
			only(aAcquires, bIsRejected),
			op(bIsRejected, func(o *history.Op) { o.Remaining = 1002 * ms }),
		),
		"renewed after the next": op(aRenewsTooLate, func(o *history.Op) {
			o.Outcome = history.OK
			o.Record = rec("a", 1, 1625*ms, 1)
			o.Remaining = time.Second
			o.Now = at(625 * ms)
		}),
		"too much remains":   op(aRenews, func(o *history.Op) { o.Remaining += ms }),
		"too little remains": op(aForgets, func(o *history.Op) { o.Remaining -= 2 * ms }),
		"grant ends too late": op(bAcquires, func(o *history.Op) {
			o.Record.LeaseUntil = o.Record.LeaseUntil.Add(ms + time.Nanosecond)
		}),
		"renewal shortens":     op(aRenews, func(o *history.Op) { o.Record.LeaseUntil = at(1004 * ms) }),
		"a read calls it free": op(bReads, func(o *history.Op) { o.Remaining = 0 }),
		"a read calls it held": op(lastRead, func(o *history.Op) { o.Remaining = ms }),
		"held after its release": add(history.Op{
			Client:    "d",
			Kind:      history.Acquire,
			Owner:     "d",
			TTL:       time.Second,
			RequestID: "d1",
			Call:      550 * ms,
			Return:    560 * ms,
			Outcome:   history.Held,
			Record:    rec("a", 1, 1305*ms, 1),
			Remaining: 750 * ms,
		}),
		"lost though it is held": op(bReads, func(o *history.Op) {
			o.Kind = history.Renew
			o.Client = "a"
			o.Owner = "a"
			o.Epoch = 1
			o.TTL = time.Second
			o.Outcome = history.Lost
			o.Now = 0
		}),
		"release reports no change": op(aReleases, func(o *history.Op) { o.Changed = false }),
		"forget reports no change":  op(aForgets, func(o *history.Op) { o.Changed = false }),
		// "a1" is the request ID with which "a" got epoch 1, so an acquire with that ID is a retry.
		"retry granted a new epoch": op(cAcquires, func(o *history.Op) {
			o.Owner = "a"
			o.RequestID = "a1"
			o.Record.Owner = "a"
		}),
		"retry gets another grant": op(bAcquires, func(o *history.Op) { o.Changed = false }),
		"retry rejected as held": op(bIsRejected, func(o *history.Op) {
			o.Client = "a"
			o.Owner = "a"
			o.RequestID = "a1"
		}),
		"clock decreases": op(aForgets, func(o *history.Op) {
			o.Now = at(304 * ms)
			o.Remaining = time.Second
		}),
		"read of an older clock": op(bReads, func(o *history.Op) {
			o.Now = at(404 * ms)
			o.Remaining = 901 * ms
		}),
		"never granted": op(lastRead, func(o *history.Op) { o.Record = lease.Record{Key: "k"} }),
	}
}

func editedEpochs() map[string]historyEdit {
	return map[string]historyEdit{
		"two owners of one epoch": op(lastRead, func(o *history.Op) { o.Record.Owner = "b" }),
		"granted twice to one attempt": op(cAcquires, func(o *history.Op) {
			o.Owner = "b"
			o.RequestID = "b1"
			o.Record.Owner = "b"
			o.Record.Epoch = 2
		}),
		"granted twice": op(cAcquires, func(o *history.Op) { o.Record.Epoch = 2 }),
		"shared by two requests": op(bAcquires, func(o *history.Op) {
			o.Owner = "a"
			o.Changed = false
			o.Record.Owner = "a"
			o.Record.Epoch = 1
		}),
		"grant of another owner": op(bAcquires, func(o *history.Op) { o.Record.Owner = "a" }),
		"decreases": op(lastRead, func(o *history.Op) {
			o.Record.Epoch = 2
			o.Record.Owner = "b"
		}),
		"skipped": all(
			op(cAcquires, func(o *history.Op) { o.Record.Epoch = 4 }),
			op(cReleases, func(o *history.Op) {
				o.Record.Epoch = 4
			}),
		),
		"skipped everywhere": all(
			op(cAcquires, func(o *history.Op) { o.Record.Epoch = 4 }),
			op(cReleases, func(o *history.Op) {
				o.Epoch = 4
				o.Record.Epoch = 4
			}),
			op(bReleasesTooLate, func(o *history.Op) { o.Record.Epoch = 4 }),
			op(lastRead, func(o *history.Op) { o.Record.Epoch = 4 }),
			func(r *history.Run) {
				r.Stored[storedGrantC].Epoch = 4
				r.Stored[storedReleaseC].Epoch = 4
				r.Records[0].Epoch = 4
				r.LocalViews[viewOfC].Epoch = 4
				r.Writes[writeOfC].Token = 4
			},
		),
		"local view without a grant": func(r *history.Run) { r.LocalViews[viewOfC].Epoch = 4 },
		"shared by two requests without ids": all(
			op(aAcquires, func(o *history.Op) { o.RequestID = "" }),
			op(bAcquires, func(o *history.Op) {
				o.Owner = "a"
				o.Attempts = 0
				o.RequestID = ""
				o.Changed = false
				o.Record.Owner = "a"
				o.Record.Epoch = 1
			}),
		),
		"two holders report one epoch":    func(r *history.Run) { r.LocalViews[secondViewOfA].Holder = "z" },
		"wrong owner in the final record": func(r *history.Run) { r.Records[0].Owner = "z" },
		"owner without acquiring": op(lastRead, func(o *history.Op) {
			o.Record.Epoch = 4
			o.Record.Owner = "z"
		}),
	}
}

// overlappingViews returns edits that make local views overlap. A local view is an interval in which a holder believes
// that it owns the key. Unedited, "a" has two, 10-500 and 310-500 ms, "b" has 610-1400, and "c" has 3010-3100. The
// names say where, or by how much, they overlap.
func overlappingViews() map[string]historyEdit {
	return map[string]historyEdit{
		"a nanosecond": func(r *history.Run) { r.LocalViews[viewOfB].Until = 3010*ms + 1 },
		"inside a longer one": func(r *history.Run) {
			r.LocalViews = append(r.LocalViews, history.LocalView{
				Holder: "c",
				Key:    "k",
				Epoch:  3,
				From:   700 * ms,
				Until:  710 * ms,
			})
		},
		"in the longer of two, reported last": func(r *history.Run) {
			r.LocalViews[firstViewOfA].Until = 320 * ms
			r.LocalViews[secondViewOfA].Until = 620 * ms
		},
		"in the longer of two, reported first": func(r *history.Run) { r.LocalViews[firstViewOfA].Until = 620 * ms },
		"two of one epoch":                     func(r *history.Run) { r.LocalViews[secondViewOfA].Holder = "z" },
		"one holder, two grants": func(r *history.Run) {
			r.LocalViews[viewOfB] = history.LocalView{Holder: "a", Key: "k", Epoch: 2, From: 450 * ms, Until: 1400 * ms}
		},
	}
}

// editedWrites returns edits of the writes to a resource, which must reject exactly the outdated tokens (epochs).
// Unedited, the writes 1 to 4 have the tokens 1, 2, 1 and 3, and only the third, lateWriteOfA, is rejected.
func editedWrites() map[string]historyEdit {
	return map[string]historyEdit{
		"older after newer":         func(r *history.Run) { r.Writes[lateWriteOfA].Accepted = true },
		"never granted":             func(r *history.Run) { r.Writes[writeOfC].Token = 4 },
		"duplicate sequence number": func(r *history.Run) { r.Writes[writeOfC].Seq = 3 },
		"zero sequence number":      func(r *history.Run) { r.Writes[writeOfA].Seq = 0 },
		"duplicate write":           func(r *history.Run) { r.Writes = append(r.Writes, r.Writes[writeOfC]) },
		"a newer token is rejected": func(r *history.Run) { r.Writes[writeOfC].Accepted = false },
		"the latest is rejected": func(r *history.Run) {
			r.Writes = append(r.Writes, history.Write{Seq: 5, Holder: "c", Key: "k", Token: 3, At: 3030 * ms})
		},
		"one holder's writes out of order": func(r *history.Run) { r.Writes[lateWriteOfA].At = 10 * ms },
		"token missing from the stored history": func(r *history.Run) {
			for i := range r.Stored {
				r.Stored[i].Key = "other"
			}
			r.Writes[writeOfC].Key = "other"
			r.Writes[writeOfC].Token = 4
		},
	}
}

func editedFloors() map[string]historyEdit {
	return map[string]historyEdit{
		"decreases": op(lastRead, func(o *history.Op) { o.Record.ForgottenAtEpoch = 0 }),
		"above the epoch": all(
			add(history.Op{
				Client:  "b",
				Kind:    history.Forget,
				Owner:   "b",
				Epoch:   2,
				Call:    350 * ms,
				Return:  360 * ms,
				Outcome: history.Unknown,
			}),
			op(bReads, func(o *history.Op) { o.Record.ForgottenAtEpoch = 2 }),
		),
		"decreases in the final record": func(r *history.Run) { r.Records[0].ForgottenAtEpoch = 0 },
		"never requested":               op(lastRead, func(o *history.Op) { o.Record.ForgottenAtEpoch = 2 }),
		"set before the request":        op(aRenews, func(o *history.Op) { o.Record.ForgottenAtEpoch = 1 }),
	}
}

// editedStoredHistories returns edits of the history that the cluster stores. The "holder key" cases edit the key that
// heldOnly adds, for which the run has no operations to compare with.
func editedStoredHistories() map[string]historyEdit {
	drop := func(i int) historyEdit {
		return func(r *history.Run) { r.Stored = append(r.Stored[:i:i], r.Stored[i+1:]...) }
	}
	swap := func(i, j int) historyEdit {
		return func(r *history.Run) { r.Stored[i], r.Stored[j] = r.Stored[j], r.Stored[i] }
	}
	return map[string]historyEdit{
		"a grant is missing":   drop(storedGrantB),
		"the first is missing": drop(storedGrantA),
		"a renewal is missing": drop(storedRenewalA),
		"a release is missing": drop(storedReleaseC),
		"a forget is missing":  drop(storedForgetA),
		"out of order":         swap(storedRenewalA, storedForgetA),
		"the clock decreases":  func(r *history.Run) { r.Stored[storedRenewalA].At = at(4 * ms) },
		"another instant":      func(r *history.Run) { r.Stored[storedRenewalA].At = at(306 * ms) },
		"another owner":        func(r *history.Run) { r.Stored[storedGrantC].Owner = "z" },
		"the clock decreases in an unacknowledged entry": stored(
			storedGrantC,
			entry(16, lease.OpRenew, "b", 2, 604*ms),
		),
		"an epoch left out by an unacknowledged entry": all(
			add(history.Op{
				Client:    "d",
				Kind:      history.Acquire,
				Owner:     "d",
				TTL:       time.Second,
				RequestID: "d1",
				Call:      3400 * ms,
				Return:    3500 * ms,
				Outcome:   history.Unknown,
			}),
			stored(storedReleaseC+1, entry(18, lease.OpAcquire, "d", 5, 3500*ms)),
		),
		"an entry without a request": func(r *history.Run) {
			r.Stored = append(r.Stored, entry(18, lease.OpForget, "c", 3, 3105*ms))
		},
		"duplicate entry": func(r *history.Run) { r.Stored = append(r.Stored, r.Stored[storedReleaseC]) },
		"renewed by a former owner": func(r *history.Run) {
			r.Stored = append(r.Stored, entry(18, lease.OpRenew, "b", 2, 3106*ms))
		},
		"an epoch is left out": func(r *history.Run) {
			r.Stored[storedGrantC].Epoch = 4
			r.Stored[storedReleaseC].Epoch = 4
		},

		"holder key: an epoch is left out": all(heldOnly, func(r *history.Run) { r.Stored[storedGrantH2].Epoch = 3 }),
		"holder key: the clock decreases": all(
			heldOnly,
			func(r *history.Run) {
				r.Stored[storedRenewalH2].At = r.Stored[storedGrantH2].At - 1
			},
		),
		"holder key: another's in the middle": all(
			heldOnly,
			func(r *history.Run) { r.Stored[storedRenewalH2].Owner = "h1" },
		),
		"holder key: local view of another owner's grant": all(
			heldOnly,
			func(r *history.Run) {
				r.Stored[storedGrantH2].Owner = "h3"
				r.Stored[storedRenewalH2].Owner = "h3"
			},
		),
		"holder key: local view without a grant": all(
			heldOnly,
			func(r *history.Run) { r.Stored = r.Stored[:storedGrantH2] },
		),
		"holder key: the first grant is missing": all(
			heldOnly,
			func(r *history.Run) {
				r.Stored = slices.Delete(r.Stored, storedGrantH1, storedGrantH2)
			},
		),
		"holder key: a write that was another's": all(
			heldOnly,
			func(r *history.Run) { r.Writes[writeOfH2].Holder = "h1" },
		),
		"holder key: nothing is stored": all(
			heldOnly,
			func(r *history.Run) { r.Stored = r.Stored[:storedGrantH1] },
		),
	}
}

// editedRecords returns edits of the records that are read from the cluster at the end of the run.
func editedRecords() map[string]historyEdit {
	return map[string]historyEdit{
		"a grant is lost":        all(withoutWatchers, func(r *history.Run) { r.Records[0] = rec("b", 2, 1605*ms, 1) }),
		"a floor is lost":        all(withoutWatchers, func(r *history.Run) { r.Records[0].ForgottenAtEpoch = 0 }),
		"a key is lost":          all(withoutWatchers, func(r *history.Run) { r.Records[0].Key = "other" }),
		"duplicate key":          func(r *history.Run) { r.Records = append(r.Records, r.Records[0]) },
		"a holder's key is lost": all(heldOnly, withoutWatchers, func(r *history.Run) { r.Records = r.Records[:1] }),
		"a holder's grant is lost": all(
			heldOnly,
			withoutWatchers,
			func(r *history.Run) {
				r.Records[1].Epoch = 1
				r.Records[1].Owner = "h1"
			},
		),
		"final expiry without an event": func(r *history.Run) { r.Records[0].LeaseUntil = at(3106 * ms) },
		"an owner without an event":     func(r *history.Run) { r.Records[0].Owner = "z" },
		"a floor without an event":      func(r *history.Run) { r.Records[0].ForgottenAtEpoch = 3 },
		"a renewal is lost": all(
			withoutWatchers,
			without(cAcquires),
			without(cReleases),
			without(bReleasesTooLate),
			without(lastRead),
			func(r *history.Run) {
				r.Records[0] = rec("b", 2, 1604*ms, 1)
			},
		),
	}
}

// editedClocks returns edits in which the cluster clock decreases, or runs faster than real time. readAndRelease adds
// two operations, each of which is sent at call, takes 100 ms, and reports that the cluster clock reads now.
func editedClocks() map[string]historyEdit {
	const grantToB = 6 // the index in Watched of the event at 605 ms
	return map[string]historyEdit{
		// The first acquire was sent at 0 and showed 5 ms. So a read that returns at 3310 can show at most 3315.
		"too fast by 2 ms": op(lastRead, func(o *history.Op) { o.Now = at(3310*ms + 7*ms) }),
		"a read too fast after a mutation": readAndRelease(
			read{call: 3501 * ms, now: 3620 * ms}, release{call: 3400 * ms, now: 3400 * ms}),
		"a mutation too fast beside a read": readAndRelease(
			read{call: 3495 * ms, now: 3400 * ms}, release{call: 3400 * ms, now: 3420 * ms}),
		"held for too long": add(history.Op{
			Client:    "d",
			Kind:      history.Acquire,
			Owner:     "d",
			TTL:       time.Second,
			RequestID: "d1",
			Call:      2900 * ms,
			Return:    2910 * ms,
			Outcome:   history.Held,
			Record:    rec("b", 2, 1605*ms, 1),
			Remaining: ms,
		}),
		"decreases":                     op(lastRead, func(o *history.Op) { o.Now = at(3104 * ms) }),
		"an event too early":            func(r *history.Run) { r.Watched[grantToB].When = 516 * ms },
		"a local view before its grant": func(r *history.Run) { r.LocalViews[viewOfC].From = 2998 * ms },
		"a write before its grant":      func(r *history.Run) { r.Writes[writeOfC].At = 2998 * ms },
		"decreases after an event": all(
			op(lastRead, func(o *history.Op) {
				o.Call = 3120 * ms
				o.Now = at(3104 * ms)
			}),
			without(bReleasesTooLate),
			without(cReleases),
		),
		"expired early": op(aRenewsTooLate, func(o *history.Op) { o.Remaining = 0 }),
		"lease ends early": all(
			without(aReleases),
			without(aRenewsTooLate),
			op(bAcquires, func(o *history.Op) {
				o.Call = 1200 * ms
				o.Return = 1298 * ms
				o.Now = at(1205 * ms)
				o.Record.LeaseUntil = at(2205 * ms)
			}),
		),
	}
}

func TestEditedHistoriesAreCaught(t *testing.T) {
	for name, cases := range editedHistories() {
		for what, edit := range cases {
			t.Run(name+"/"+what, func(t *testing.T) {
				t.Parallel()
				run := goodRun()
				edit(&run)
				verdict := runChecks(run, check.Options{Recovery: 20 * time.Second})
				c := verdict.Check(name)
				if c.Status != check.Fail || verdict.Status() != check.Fail {
					t.Fatalf("not caught:\n%s", verdict.Summary())
				}
				if c.Found < 1 || c.Violations[0].Text == "" || c.Violations[0].Check != name {
					t.Errorf("check = %+v, want a violation with text and check name", c)
				}
			})
		}
	}
}

// An edit often breaks several rules of a checker, so one rule could stop working unnoticed. This test therefore maps
// cases of editedHistories to the message of the rule that they aim at.
func TestEachRuleReportsViolations(t *testing.T) {
	cases := editedHistories()
	for name, texts := range map[string]map[string]string{
		"epochs": {
			"two owners of one epoch":            "has two owners",
			"grant of another owner":             "returned another owner's grant",
			"granted twice":                      "was granted twice",
			"shared by two requests":             "was granted to two requests",
			"granted twice to one attempt":       "was granted twice",
			"shared by two requests without ids": "was granted to two requests",
			"decreases":                          "epoch decreased",
			"skipped everywhere":                 "was skipped",
			"owner without acquiring":            "without a matching acquire",
			"local view without a grant":         "which was not granted",
			"two holders report one epoch":       "both reported epoch",
			"wrong owner in the final record":    "in the final record",
		},
		"floor": {
			"decreases":                     "decreased",
			"above the epoch":               "is above epoch",
			"never requested":               "without a matching forget",
			"decreases in the final record": "in the final record",
		},
		"stale-reads": {
			"epoch of the future":         "that was granted later",
			"epoch never granted":         "was not granted",
			"other owner":                 "with an owner other than",
			"floor without a forget":      "a floor that was never set",
			"expiry without an operation": "that no operation produced",
			"expiry without an event":     "that matches no event",
			"expired early":               "0 ms remaining, but",
			"too much remains":            "ms remaining, but",
		},
		"fencing": {
			"duplicate sequence number":        "duplicate or missing sequence number",
			"zero sequence number":             "duplicate or missing sequence number",
			"a newer token is rejected":        "was rejected",
			"one holder's writes out of order": "has an earlier time than",
			"older after newer":                "the resource accepted token",
			"never granted":                    "which was not granted",
		},
		"clock": {
			"a local view before its grant": "held from",
			"a write before its grant":      "wrote at",
			"an event too early":            "received",
			"decreases after an event":      "decreased",
			"lease ends early":              "early",
		},
		"durability": {
			"a grant is lost":               "acknowledged, but lost",
			"a holder's grant is lost":      "held epoch 2",
			"duplicate key":                 "duplicate final records",
			"final expiry without an event": "has no matching event",
			"a renewal is lost":             "acknowledged, but lost",
		},
		"local-views": {
			"after a release":                  "saw the lease end",
			"past expiry on the cluster clock": "longer than any response",
			"beyond any possible response":     "longer than any response",
		},
	} {
		for what, text := range texts {
			run := goodRun()
			cases[name][what](&run)
			found := runChecks(run, check.Options{}).Check(name)
			if !hasViolation(found, text) {
				t.Errorf("%s, %s: no violation contains %q: %+v", name, what, text, found.Violations)
			}
		}
	}
}

// Indexes in the stored history after heldOnly.
const (
	storedGrantH1   = 6
	storedGrantH2   = 7
	storedRenewalH2 = 8
)

// writeOfH2 is an index in the writes after heldOnly.
const writeOfH2 = 5

// heldOnly drops the good run's last release, and adds a key that holders "h1" and "h2" acquire without
// recorded operations.
func heldOnly(r *history.Run) {
	on := func(e lease.HistoryEntry) lease.HistoryEntry {
		e.Key = "held"
		return e
	}
	r.Ops = slices.DeleteFunc(r.Ops, func(o history.Op) bool {
		return o.ID == cReleases || o.ID == bReleasesTooLate || o.ID == lastRead
	})
	r.Stored = append(slices.Clone(r.Stored[:storedReleaseC]), on(entry(17, lease.OpAcquire, "h1", 1, 20*ms)),
		on(entry(18, lease.OpAcquire, "h2", 2, 1100*ms)), on(entry(19, lease.OpRenew, "h2", 2, 1200*ms)))
	r.Records = []lease.Record{rec("c", 3, 4005*ms, 1), {Key: "held", Owner: "h2", Epoch: 2, LeaseUntil: at(2200 * ms)}}
	r.LocalViews = append(r.LocalViews,
		history.LocalView{Holder: "h1", Key: "held", Epoch: 1, From: 30 * ms, Until: 1000 * ms},
		history.LocalView{Holder: "h2", Key: "held", Epoch: 2, From: 1110 * ms, Until: 2000 * ms})
	r.Writes = append(r.Writes,
		history.Write{Seq: 1, Holder: "h1", Key: "held", Token: 1, At: 40 * ms, Accepted: true},
		history.Write{Seq: 2, Holder: "h2", Key: "held", Token: 2, At: 1120 * ms, Accepted: true})
}

// A local view is valid even if its grant was trimmed from the stored history.
func TestHolderGrantMayBeTrimmed(t *testing.T) {
	for name, edit := range map[string]historyEdit{
		"nothing trimmed": heldOnly,
		"oldest grant trimmed": all(
			heldOnly,
			func(r *history.Run) {
				r.Stored = slices.Delete(r.Stored, storedGrantH1, storedGrantH2)
				// The cluster retains 16 grants by default. With epochs 2 to 17 stored, epoch 1 may be gone.
				for epoch := uint64(3); epoch <= 17; epoch++ {
					e := entry(20+epoch, lease.OpAcquire, "h2", epoch, time.Duration(1300+epoch)*ms)
					e.Key = "held"
					r.Stored = append(r.Stored, e)
				}
				r.Records[1].Epoch = 17
			},
		),
	} {
		run := goodRun()
		edit(&run)
		v := runChecks(run, check.Options{Skip: map[string]string{"watch": "no watchers"}})
		if v.Status() != check.Pass {
			t.Errorf("%s: want PASS, got %s", name, v.Summary())
		}
	}
}

func withoutWatchers(r *history.Run) { r.Watched = nil }

// hasViolation reports whether a violation of c contains text.
func hasViolation(c check.Check, text string) bool {
	return slices.ContainsFunc(c.Violations, func(v check.Violation) bool { return strings.Contains(v.Text, text) })
}
