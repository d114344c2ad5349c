package check_test

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/leasenode/leasenode/internal/test/conformance"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/historytest"
	"github.com/leasenode/leasenode/lease"
)

// The checkers examine the recorded history of a chaos run. These tests check the checkers: they must accept every
// history of a correct cluster, however unusual, and reject those of a broken one.

// historytest.Generate runs random clients against a correct in-memory store, so every history must pass. Loss is the
// percentage of disturbed operations, and Attempts 0 means that the number of retries is unknown.
func TestCorrectStorePasses(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		run := historytest.Generate(historytest.Setup{
			Seed:      rapid.Uint64().Draw(t, "seed"),
			Clients:   rapid.IntRange(1, 10).Draw(t, "clients"),
			Keys:      []string{"a", "b"},
			Length:    15 * time.Second,
			Loss:      rapid.IntRange(0, 40).Draw(t, "loss"),
			Attempts:  rapid.IntRange(0, 1).Draw(t, "attempts"),
			Operators: rapid.Bool().Draw(t, "operators"),
		})
		verdict := runChecks(run, check.Options{
			PerKey: testsize.Pick(10*time.Second, time.Second),
			Skip:   map[string]string{"watch": "no watchers"},
		})
		if verdict.Status() == check.Unknown && onlyLinearizabilityOpen(verdict) {
			return // the search has timed out, as it always does for some histories
		}
		if verdict.Status() != check.Pass {
			t.Fatalf("want PASS, got %s", verdict.Summary())
		}
	})
}

// onlyLinearizabilityOpen reports whether linearizability is the only check that did not pass.
func onlyLinearizabilityOpen(v check.Verdict) bool {
	for _, c := range v.Checks {
		if c.Status != check.Pass && c.Status != check.Skipped && c.Name != "linearizable" {
			return false
		}
	}
	return true
}

// brokenStores returns wrappers that each put one bug into a store. It leaves out the bugs listed here, which the
// clients of historytest cannot trigger.
func brokenStores() map[string]func(lease.Store) lease.Store {
	stores := conformance.BrokenStores()
	for _, other := range []string{
		"ClampsTTL", "KeepsAttributes", "ReversesBatch", "ListsExpired", "FeignsAttachment",
		"ResumesSession", "HidesDetached", "SkipsSessionReleases",
		"EchoesAcknowledged", "EndsAtFirstPage",
		"PollsWithoutQueue", "GrantsCanceledWaiter", "HidesQueuePosition", "ForgetsQueuePosition",
		"OmitsSentAt", "OverstatesSentAt", "ReleasesToAnyone", "ClampsWait", "NoHandoffOnExpiry",
	} {
		delete(stores, other)
	}
	return stores
}

// Not every random history runs into a store's bug, so it is enough that the checkers reject one.
func TestBrokenStoresAreCaught(t *testing.T) {
	// Odd seeds get 3 clients instead of 10. They are faster to check, so try them first.
	seeds := []uint64{1, 3, 5, 7, 9, 11, 0, 2, 4, 6, 8, 10}
	for name, wrap := range brokenStores() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for _, seed := range seeds {
				clients := 10
				if seed%2 == 1 {
					clients = 3
				}
				run := historytest.Generate(historytest.Setup{
					Seed:     seed,
					Clients:  clients,
					Keys:     []string{"k"},
					Length:   60 * time.Second,
					Loss:     15,
					Attempts: 1,
					Wrap:     wrap,
				})
				verdict := runChecks(run, check.Options{})
				if verdict.Status() != check.Fail {
					continue
				}
				var by []string
				for _, c := range verdict.Checks {
					if c.Status == check.Fail {
						by = append(by, c.Name)
					}
				}
				t.Logf("caught with seed %d by %s", seed, strings.Join(by, ", "))
				return
			}
			t.Errorf("not caught with any of %d seeds", len(seeds))
		})
	}
}

// nearMisses returns edits that make goodRun (fixture_test.go) resemble a violation, although it stays valid. In
// goodRun, the TTL is 1 s, and the key "k" has three owners:
//
//	epoch 1  "a", from 5 ms until its release at 505
//	epoch 2  "b", from 605 ms until it expires at 1605
//	epoch 3  "c", from 3005 ms until its release at 3105
//
// The edits are made with these helpers, where id is a constant such as bAcquires:
//
//	op(id, change), without(id), add(op)  change, remove or add an operation
//	all(edits...)                         combines edits
//	at(time)                              that time on the cluster clock
//	rec(owner, epoch, expiry, floor)      a record of "k"; the floor is its ForgottenAtEpoch
//
// A run has several accounts of the same events, so an edit often has to adjust them all: the responses (Ops), the
// cluster's own history (Stored), its final Records, the intervals in which holders believed that they owned the key
// (LocalViews), and their Writes.
func nearMisses() map[string]historyEdit {
	return map[string]historyEdit{
		// Events at the very edge of a lease, and times that are rounded to milliseconds.
		"a lease that ends in the millisecond of the next grant": grantAtExpiry(),
		"a renewal in the last millisecond":                      renewalAtExpiry(),
		"a read that rounds up":                                  op(bReads, func(o *history.Op) { o.Remaining += ms }),
		"a forget that rounds down": op(aForgets, func(o *history.Op) {
			o.Remaining -= ms
		}),
		"a rejection that rounds up": op(bIsRejected, func(o *history.Op) {
			o.Remaining += ms
		}),
		"a rejection in the millisecond of the grant": op(bIsRejected, func(o *history.Op) {
			o.Call = ms
			o.Remaining = 1001 * ms
		}),
		"local views that touch": func(r *history.Run) { r.LocalViews[viewOfB].Until = 3010 * ms },
		"a read ahead of the log": op(bReads, func(o *history.Op) {
			o.Now = at(430 * ms)
			o.Remaining = 875 * ms
		}),

		// An "unknown" operation got no response, and may take effect at any later time.
		"an unknown renewal took effect":                           unknownRenewalApplied(),
		"an unknown release took effect, later":                    unknownReleaseApplied(),
		"an unknown acquire took effect after the client had gone": unknownAcquireApplied(),
		"a retried acquire gets its grant":                         explicitRetry(),
		"an automatic retry gets its grant":                        automaticRetry(),
		"a renewal after the local deadline":                       renewalAfterLocalDeadline(),

		// The cluster clock may fall behind real time. Here it has advanced by only 1 ms since the release by "c".
		"the cluster loses time": op(lastRead, func(o *history.Op) {
			o.Now = at(3106 * ms)
		}),
		"a leader's clock is lost with it": clockLostWithLeader(),

		// A missing old entry, a failed request and an outdated response are all allowed.
		"history that was trimmed": func(r *history.Run) { r.Stored = r.Stored[1:] },
		"unavailable operations": add(history.Op{
			Client:  "d",
			Kind:    history.Acquire,
			Owner:   "d",
			TTL:     time.Second,
			Call:    100 * ms,
			Return:  200 * ms,
			Outcome: history.Unavailable,
		}),
		"a very stale read": op(bReadsStale, func(o *history.Op) {
			o.Record = rec("a", 1, 1005*ms, 0)
			o.Now = at(5 * ms)
			o.Remaining = time.Second
		}),
		"a stale read before the first grant": op(bReadsStale, func(o *history.Op) {
			o.Record = lease.Record{Key: "k"}
			o.Now = at(0)
			o.Remaining = 0
		}),

		// The cluster clock again. A read sees it at 3420 ms, and a later release, under a new leader, at 3400 ms.
		"a read of a leader whose clock was lost with it": readAndRelease(
			read{call: 3400 * ms, now: 3420 * ms}, release{call: 3495 * ms, now: 3400 * ms}),
		// The read returns at 3310 ms, so the clock is 8 ms ahead. TestNearMissesPass allows this case a drift of 1%.
		"a clock that is fast within the rate": op(lastRead, func(o *history.Op) { o.Now = at(3318 * ms) }),
	}
}

// grantAtExpiry has "a" keep its lease until it expires at 1305 ms, when "b" is granted the key.
func grantAtExpiry() historyEdit {
	return all(
		without(aReleases),
		without(aRenewsTooLate),
		func(r *history.Run) {
			r.Stored[storedGrantB].At = at(1305 * ms)
			r.Stored = slices.Delete(r.Stored, storedReleaseA, storedGrantB)
			r.LocalViews = r.LocalViews[:viewOfB]
			r.Writes = nil
		},
		op(bAcquires, func(o *history.Op) {
			o.Call = 1300 * ms
			o.Return = 1310 * ms
			o.Now = at(1305 * ms)
			o.Record.LeaseUntil = at(2305 * ms)
		}),
		op(bRenewalTimesOut, func(o *history.Op) { o.Client = "another for b" }),
	)
}

// renewalAtExpiry has "a" renew at 1005 ms, the millisecond of its expiry. "b" follows a TTL later.
func renewalAtExpiry() historyEdit {
	return all(
		without(aForgets),
		without(bReads),
		without(aReleases),
		without(bReadsStale),
		func(r *history.Run) {
			r.Stored[storedRenewalA].At = at(1005 * ms)
			r.Stored[storedGrantB].At = at(2005 * ms)
			r.Stored = slices.Delete(r.Stored, storedForgetA, storedGrantB)
			r.Records[0].ForgottenAtEpoch = 0
			r.LocalViews = r.LocalViews[:secondViewOfA]
			r.Writes = nil
			for i := range r.Ops {
				r.Ops[i].Record.ForgottenAtEpoch = 0
			}
		},
		op(aRenews, func(o *history.Op) {
			o.Call = 1000 * ms
			o.Return = 1010 * ms
			o.Now = at(1005 * ms)
			o.Record.LeaseUntil = at(2005 * ms)
		}),
		op(bAcquires, func(o *history.Op) {
			o.Call = 2000 * ms
			o.Return = 2010 * ms
			o.Now = at(2005 * ms)
			o.Record.LeaseUntil = at(3005 * ms)
		}),
		without(aRenewsTooLate),
		without(bRenewalTimesOut),
	)
}

// unknownRenewalApplied applies the timed-out renewal of "b" at 1555 ms, and adds a read that shows it.
func unknownRenewalApplied() historyEdit {
	return all(
		op(cAcquires, func(o *history.Op) {
			o.Call = 2990 * ms
			o.Return = 3010 * ms
		}),
		add(history.Op{
			Client:    "d",
			Kind:      history.Get,
			Call:      2000 * ms,
			Return:    2010 * ms,
			Outcome:   history.OK,
			Record:    rec("b", 2, 2555*ms, 1),
			Now:       at(2005 * ms),
			Remaining: 550 * ms,
		}),
		stored(storedGrantC, entry(16, lease.OpRenew, "b", 2, 1555*ms)),
	)
}

// unknownReleaseApplied turns the timed-out request of "b" into a release that is applied at 1420 ms.
// So "c" may have the key at 1505 ms, before the lease of "b" would have expired.
func unknownReleaseApplied() historyEdit {
	return all(
		op(bRenewalTimesOut, func(o *history.Op) {
			o.Kind = history.Release
			o.TTL = 0
		}),
		op(cAcquires, func(o *history.Op) {
			o.Call = 1500 * ms
			o.Return = 1510 * ms
			o.Now = at(1505 * ms)
			o.Record.LeaseUntil = at(2505 * ms)
		}),
		add(history.Op{
			Client:  "d",
			Kind:    history.Get,
			Call:    1450 * ms,
			Return:  1460 * ms,
			Outcome: history.OK,
			Record:  rec("b", 2, 1420*ms, 1),
			Now:     at(1455 * ms),
		}),
		without(cReleases),
		without(bReleasesTooLate),
		without(lastRead),
		func(r *history.Run) {
			r.LocalViews[viewOfB].Until = 1400 * ms
			r.Stored[storedGrantC].At = at(1505 * ms)
			r.Stored = r.Stored[:storedReleaseC]
			r.Records[0].LeaseUntil = at(2505 * ms)
			r.LocalViews[viewOfC].From = 1510 * ms
			r.LocalViews[viewOfC].Until = 1600 * ms
		},
	)
}

// unknownAcquireApplied grants epoch 3 to "d" at 1700 ms, long after it gave up. So "c" gets epoch 4.
func unknownAcquireApplied() historyEdit {
	return all(
		add(history.Op{
			Client:    "d",
			Kind:      history.Acquire,
			Owner:     "d",
			TTL:       time.Second,
			RequestID: "d1",
			Call:      900 * ms,
			Return:    950 * ms,
			Outcome:   history.Unknown,
		}),
		op(cAcquires, func(o *history.Op) {
			o.Record.Epoch = 4
			o.Call = 2990 * ms
			o.Return = 3010 * ms
		}),
		op(cReleases, func(o *history.Op) {
			o.Record.Epoch = 4
			o.Epoch = 4
		}),
		op(bReleasesTooLate, func(o *history.Op) { o.Record.Epoch = 4 }),
		op(lastRead, func(o *history.Op) { o.Record.Epoch = 4 }),
		stored(storedGrantC, entry(16, lease.OpAcquire, "d", 3, 1700*ms)),
		func(r *history.Run) {
			r.Stored[storedGrantC+1].Epoch = 4
			r.Stored[storedReleaseC+1].Epoch = 4
			r.Records[0].Epoch = 4
			r.LocalViews[viewOfC].Epoch = 4
			r.Writes[writeOfC].Token = 4
		},
	)
}

// explicitRetry grants the key to "b" at 570 ms without a response. Its next acquire has the same request ID,
// and returns that grant unchanged.
func explicitRetry() historyEdit {
	return all(
		add(history.Op{
			ID:        40,
			Client:    "b",
			Kind:      history.Acquire,
			Owner:     "b",
			TTL:       time.Second,
			RequestID: "b1",
			Call:      550 * ms,
			Return:    560 * ms,
			Outcome:   history.Unknown,
		}),
		op(bAcquires, func(o *history.Op) {
			o.Changed = false
			o.Record.LeaseUntil = at(1570 * ms)
			o.Remaining = 965 * ms
		}),
		op(aRenewsTooLate, func(o *history.Op) {
			o.Record.LeaseUntil = at(1570 * ms)
			o.Remaining = 945 * ms
		}),
		func(r *history.Run) {
			r.Stored[storedGrantB].At = at(570 * ms)
			r.LocalViews[viewOfB].Until = 1300 * ms
		},
	)
}

// automaticRetry is explicitRetry with both attempts in one operation.
func automaticRetry() historyEdit {
	return all(
		op(bAcquires, func(o *history.Op) {
			o.Attempts = 0
			o.RequestID = ""
			o.Call = 550 * ms
			o.Changed = false
			o.Record.LeaseUntil = at(1570 * ms)
			o.Remaining = 965 * ms
		}),
		op(aRenewsTooLate, func(o *history.Op) {
			o.Record.LeaseUntil = at(1570 * ms)
			o.Remaining = 945 * ms
		}),
		func(r *history.Run) {
			r.Stored[storedGrantB].At = at(570 * ms)
			r.LocalViews[viewOfB].Until = 1300 * ms
		},
	)
}

// renewalAfterLocalDeadline has "a" stop at 800 ms, and resume after a renewal at 905 ms, before its expiry.
func renewalAfterLocalDeadline() historyEdit {
	return all(
		op(aRenews, func(o *history.Op) {
			o.Call = 900 * ms
			o.Return = 910 * ms
			o.Now = at(905 * ms)
			o.Record.LeaseUntil = at(1905 * ms)
		}),
		without(aForgets),
		without(bReads),
		without(aReleases),
		without(bReadsStale),
		without(aRenewsTooLate),
		without(bRenewalTimesOut),
		op(bAcquires, func(o *history.Op) {
			o.Call = 2000 * ms
			o.Return = 2010 * ms
			o.Now = at(2005 * ms)
			o.Record.LeaseUntil = at(3005 * ms)
		}),
		func(r *history.Run) {
			for i := range r.Ops {
				r.Ops[i].Record.ForgottenAtEpoch = 0
			}
			r.Records[0].ForgottenAtEpoch = 0
			r.Stored[storedRenewalA].At = at(905 * ms)
			r.Stored[storedGrantB].At = at(2005 * ms)
			r.Stored = slices.Delete(r.Stored, storedForgetA, storedGrantB)
			r.Writes = nil
			r.LocalViews = []history.LocalView{
				{Holder: "a", Key: "k", Epoch: 1, From: 10 * ms, Until: 800 * ms},
				{Holder: "a", Key: "k", Epoch: 1, From: 910 * ms, Until: 1700 * ms},
			}
		},
	)
}

// clockLostWithLeader has a read see the clock at 2005 ms. The next leader resumes at 2004 ms, which is valid
// because no mutation has seen the later time.
func clockLostWithLeader() historyEdit {
	return all(
		add(history.Op{
			Client:  "d",
			Kind:    history.Get,
			Call:    2000 * ms,
			Return:  2010 * ms,
			Outcome: history.OK,
			Record:  rec("b", 2, 1605*ms, 1),
			Now:     at(2005 * ms),
		}),
		op(cAcquires, func(o *history.Op) {
			o.Now = at(2004 * ms)
			o.Record.LeaseUntil = at(3004 * ms)
		}),
		op(cReleases, func(o *history.Op) {
			o.Now = at(2104 * ms)
			o.Record.LeaseUntil = at(2104 * ms)
		}),
		op(bReleasesTooLate, func(o *history.Op) { o.Record.LeaseUntil = at(2104 * ms) }),
		op(lastRead, func(o *history.Op) {
			o.Now = at(2304 * ms)
			o.Record.LeaseUntil = at(2104 * ms)
		}),
		func(r *history.Run) {
			r.Stored[storedGrantC].At = at(2004 * ms)
			r.Stored[storedReleaseC].At = at(2104 * ms)
			r.Records[0].LeaseUntil = at(2104 * ms)
		},
	)
}

// read and release describe an operation of readAndRelease. call is when it is sent, and now is the cluster clock in
// its response, before conversion by at. The response arrives 100 ms after the call.
type (
	read    struct{ call, now time.Duration }
	release struct{ call, now time.Duration }
)

// readAndRelease adds two operations at the end of goodRun: a read, and a repetition of the release by "c". Neither
// changes the key, so they only add two observations of the cluster clock.
func readAndRelease(r read, again release) historyEdit {
	free := rec("c", 3, 3105*ms, 1)
	return all(
		add(history.Op{
			Client:  "d",
			Kind:    history.Get,
			Call:    r.call,
			Return:  r.call + 100*ms,
			Outcome: history.OK,
			Record:  free,
			Now:     at(r.now),
		}),
		add(history.Op{
			Client:  "c",
			Kind:    history.Release,
			Owner:   "c",
			Epoch:   3,
			Call:    again.call,
			Return:  again.call + 100*ms,
			Outcome: history.OK,
			Record:  free,
			Now:     at(again.now),
		}),
	)
}

// A user's workload reports only local views and writes.
func TestWorkloadWithoutOperations(t *testing.T) {
	run := goodRun()
	run.Ops = nil
	verdict := runChecks(run, check.Options{})
	if verdict.Status() != check.Pass {
		t.Errorf("want PASS, got %s", verdict.Summary())
	}
	// The local view of "c" begins at 3010 ms.
	run.LocalViews[viewOfB].Until = 3020 * ms
	if got := runChecks(run, check.Options{}).Check("exclusion").Status; got != check.Fail {
		t.Errorf("local views that overlap: exclusion is %s, want fail", got)
	}
}

// stored inserts e into the stored history at index i.
func stored(i int, e lease.HistoryEntry) historyEdit {
	return func(run *history.Run) { run.Stored = slices.Insert(run.Stored, i, e) }
}

func TestNearMissesPass(t *testing.T) {
	cases := nearMisses()
	for what, edit := range cases { // these edits do not update the watch events
		cases[what] = all(edit, func(r *history.Run) { r.Watched = nil })
	}
	maps.Copy(cases, watchNearMisses())
	for what, edit := range cases {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			run := goodRun()
			edit(&run)
			renumberOps(&run)
			o := check.Options{Skip: map[string]string{}}
			if run.Watched == nil {
				o.Skip["watch"] = "no watchers"
			}
			// A word in the name of a case selects the options that make it valid.
			if strings.Contains(what, "rate") {
				o.Rate = 0.01
			}
			if strings.Contains(what, "trimmed") {
				o.RetainedGrants = 2
				o.RetainedRenewals = 8
			}
			if verdict := runChecks(run, o); verdict.Status() != check.Pass {
				t.Errorf("want PASS, got %s", verdict.Summary())
			}
		})
	}
}

// Each case removes data that the named check needs. The run must then be inconclusive, unless that check is skipped.
func TestMissingDataIsInconclusive(t *testing.T) {
	for name, strip := range map[string]historyEdit{
		"history":     func(r *history.Run) { r.Stored = nil },
		"durability":  func(r *history.Run) { r.Records = nil },
		"digests":     func(r *history.Run) { r.Digests = r.Digests[1:] }, // leaves no two with the same index
		"liveness":    func(r *history.Run) { r.Recoveries = nil },
		"watch":       func(r *history.Run) { r.Watched = nil },
		"well-formed": func(r *history.Run) { r.Ops = slices.Delete(r.Ops, 6, 7) }, // a gap in the IDs
		"fencing":     func(r *history.Run) { r.Writes = r.Writes[1:] },            // a gap in the sequence numbers
	} {
		t.Run(name, func(t *testing.T) {
			run := goodRun()
			strip(&run)
			verdict := runChecks(run, check.Options{})
			if got := verdict.Check(name).Status; got != check.Unknown || verdict.Status() != check.Unknown {
				t.Errorf("%s is %s and the run %s, want unknown", name, got, verdict.Status())
			}
			if !strings.HasPrefix(verdict.Conclusion(), "INCONCLUSIVE: the cluster ") {
				t.Errorf("Conclusion() does not start with INCONCLUSIVE:\n%s", verdict.Summary())
			}
			verdict = runChecks(run, check.Options{Skip: map[string]string{name: "not recorded"}})
			if got := verdict.Check(name).Status; got != check.Skipped || verdict.Status() != check.Pass {
				t.Errorf("skipped, %s is %s and the run %s, want skipped and pass", name, got, verdict.Status())
			}
		})
	}
}

func TestLinearizabilityTimeoutIsUnknown(t *testing.T) {
	run := historytest.Generate(historytest.Setup{
		Seed:     1,
		Clients:  10,
		Keys:     []string{"k"},
		Length:   60 * time.Second,
		Loss:     15,
		Attempts: 1,
	})
	verdict := runChecks(run, check.Options{PerKey: time.Nanosecond})
	c := verdict.Check("linearizable")
	if c.Status != check.Unknown || len(c.Notes) != 1 || !strings.Contains(c.Notes[0], `"k"`) {
		t.Errorf("linearizability check = %+v, want unknown and a note about the key", c)
	}
}

// The text and order of violations are deterministic.
func TestViolationsAreDeterministic(t *testing.T) {
	run := history.Run{}
	for i := range 8 {
		run.LocalViews = append(run.LocalViews, history.LocalView{
			Holder: fmt.Sprintf("h%d", i),
			Key:    "k",
			Epoch:  uint64(i + 1),
			From:   time.Duration(i),
			Until:  time.Minute,
		})
	}

	first := runChecks(run, check.Options{}).Check("exclusion").Violations
	if len(first) < 2 {
		t.Fatalf("got %d violations, want at least 2", len(first))
	}
	for range 50 {
		if again := runChecks(run, check.Options{}).Check("exclusion").Violations; !reflect.DeepEqual(first, again) {
			t.Fatalf("violations differ between runs:\n%v\n%v", first, again)
		}
	}
}
