package check_test

import (
	"slices"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// Most tests of this package take a small valid run, edit it, and look at the verdict. This file has that run
// and the edits.

const ms = time.Millisecond

// at converts harness time, the time since the run began, to the cluster clock. It assumes that the cluster clock
// starts at 1000 s and never pauses.
func at(moment time.Duration) lease.Instant { return lease.Instant(1_000_000 * ms).Add(moment) }

// rec returns a record of key "k" that expires at harness time until. floor is the epoch of the latest forget, by which
// an owner declares the key's data erased.
func rec(owner string, epoch uint64, until time.Duration, floor uint64) lease.Record {
	return lease.Record{Key: "k", Owner: owner, Epoch: epoch, LeaseUntil: at(until), ForgottenAtEpoch: floor}
}

// The IDs of goodRun's operations.
const (
	aAcquires = iota + 1
	bIsRejected
	aRenews
	aForgets
	bReads
	aReleases
	bReadsStale
	bAcquires
	aRenewsTooLate
	bRenewalTimesOut
	cAcquires
	cReleases
	bReleasesTooLate
	lastRead
)

// Indexes in goodRun's local views, the intervals in which a holder believed that it owned the key. "a" has one from
// its acquire, and one from its renewal.
const (
	firstViewOfA = iota
	secondViewOfA
	viewOfB
	viewOfC
)

// Indexes in goodRun's writes. lateWriteOfA is rejected, because "b" has already written with a higher epoch.
const (
	writeOfA = iota
	writeOfB
	lateWriteOfA
	writeOfC
)

// Indexes in goodRun's stored history.
const (
	storedGrantA = iota
	storedRenewalA
	storedForgetA
	storedReleaseA
	storedGrantB
	storedGrantC
	storedReleaseC
)

// goodRun is a valid run with three grants of key "k":
//
//	epoch 1  "a", from 5 ms. It renews, forgets, and releases at 505.
//	epoch 2  "b", from 605 ms. Its renewal times out without effect, so the lease expires at 1605.
//	epoch 3  "c", from 3005 ms until its release at 3105.
//
// Unless stated otherwise, an operation is applied 5 ms after its call, and returns after 10 ms. The TTL is 1
// s, so the acquire at 0 lasts until 1005 ms.
func goodRun() history.Run {
	op := func(id int, client string, kind history.Kind, call time.Duration, o history.Op) history.Op {
		o.ID = id
		o.Client = client
		o.Kind = kind
		o.Key = "k"
		o.Attempts = 1
		o.Call = call
		if o.Return == 0 {
			o.Return = call + 10*ms
		}
		if o.Outcome == "" {
			o.Outcome = history.OK
		}
		switch kind {
		case history.Acquire, history.Renew:
			o.Owner = client
			o.TTL = time.Second
		case history.Release, history.Forget:
			o.Owner = client
		}
		if kind == history.Acquire {
			o.RequestID = client + "1"
		}
		if o.Outcome == history.OK && o.Now == 0 {
			o.Now = at(call + 5*ms)
		}
		return o
	}
	return history.Run{
		Info: history.Info{Nodes: []string{"n1", "n2", "n3"}, Length: 4 * time.Second},
		Ops: []history.Op{
			op(aAcquires, "a", history.Acquire, 0, history.Op{
				Record:    rec("a", 1, 1005*ms, 0),
				Remaining: time.Second,
				Changed:   true,
			}),
			op(bIsRejected, "b", history.Acquire, 20*ms, history.Op{
				Outcome:   history.Held,
				Record:    rec("a", 1, 1005*ms, 0),
				Remaining: 980 * ms,
			}),
			op(aRenews, "a", history.Renew, 300*ms, history.Op{
				Epoch:     1,
				Record:    rec("a", 1, 1305*ms, 0),
				Remaining: time.Second,
				Changed:   true,
			}),
			op(aForgets, "a", history.Forget, 400*ms, history.Op{
				Epoch:     1,
				Record:    rec("a", 1, 1305*ms, 1),
				Remaining: 900 * ms,
				Changed:   true,
			}),
			op(bReads, "b", history.Get, 420*ms, history.Op{Record: rec("a", 1, 1305*ms, 1), Remaining: 880 * ms}),
			op(aReleases, "a", history.Release, 500*ms, history.Op{
				Epoch:   1,
				Record:  rec("a", 1, 505*ms, 1),
				Changed: true,
			}),
			// This read shows the state at 305 ms, before the forget and the release.
			op(bReadsStale, "b", history.GetStale, 520*ms, history.Op{
				Record:    rec("a", 1, 1305*ms, 0),
				Now:       at(305 * ms),
				Remaining: time.Second,
			}),
			op(bAcquires, "b", history.Acquire, 600*ms, history.Op{
				Record:    rec("b", 2, 1605*ms, 1),
				Remaining: time.Second,
				Changed:   true,
			}),
			op(aRenewsTooLate, "a", history.Renew, 620*ms, history.Op{
				Epoch:     1,
				Outcome:   history.Lost,
				Record:    rec("b", 2, 1605*ms, 1),
				Remaining: 980 * ms,
			}),
			op(bRenewalTimesOut, "b", history.Renew, 700*ms, history.Op{
				Epoch:   2,
				Outcome: history.Unknown,
				Return:  1700 * ms,
			}),
			op(cAcquires, "c", history.Acquire, 3000*ms, history.Op{
				Record:    rec("c", 3, 4005*ms, 1),
				Remaining: time.Second,
				Changed:   true,
			}),
			op(cReleases, "c", history.Release, 3100*ms, history.Op{
				Epoch:   3,
				Record:  rec("c", 3, 3105*ms, 1),
				Changed: true,
			}),
			op(bReleasesTooLate, "b", history.Release, 3200*ms, history.Op{
				Epoch:   2,
				Outcome: history.Lost,
				Record:  rec("c", 3, 3105*ms, 1),
			}),
			op(lastRead, "b", history.Get, 3300*ms, history.Op{Record: rec("c", 3, 3105*ms, 1)}),
		},
		LocalViews: []history.LocalView{
			{Holder: "a", Key: "k", Epoch: 1, From: 10 * ms, Until: 500 * ms},
			{Holder: "a", Key: "k", Epoch: 1, From: 310 * ms, Until: 500 * ms},
			{Holder: "b", Key: "k", Epoch: 2, From: 610 * ms, Until: 1400 * ms},
			{Holder: "c", Key: "k", Epoch: 3, From: 3010 * ms, Until: 3100 * ms},
		},
		Writes: []history.Write{
			{Seq: 1, Holder: "a", Key: "k", Token: 1, At: 20 * ms, Accepted: true},
			{Seq: 2, Holder: "b", Key: "k", Token: 2, At: 620 * ms, Accepted: true},
			{Seq: 3, Holder: "a", Key: "k", Token: 1, At: 640 * ms},
			{Seq: 4, Holder: "c", Key: "k", Token: 3, At: 3020 * ms, Accepted: true},
		},
		Faults: []history.Fault{{Kind: "cut", Targets: []string{"n1"}, From: 700 * ms, Until: 1700 * ms}},
		Stored: []lease.HistoryEntry{
			entry(11, lease.OpAcquire, "a", 1, 5*ms),
			entry(12, lease.OpRenew, "a", 1, 305*ms),
			entry(13, lease.OpForget, "a", 1, 405*ms),
			entry(14, lease.OpRelease, "a", 1, 505*ms),
			entry(15, lease.OpAcquire, "b", 2, 605*ms),
			entry(16, lease.OpAcquire, "c", 3, 3005*ms),
			entry(17, lease.OpRelease, "c", 3, 3105*ms),
		},
		Records: []lease.Record{rec("c", 3, 3105*ms, 1)},
		// Hashes of the nodes' states. That of n3 may differ, because it is for another log index.
		Digests: []history.Digest{
			{Node: "n1", Index: 17, Sum: "aa"},
			{Node: "n2", Index: 17, Sum: "aa"},
			{Node: "n3", Index: 16, Sum: "bb"},
		},
		Recoveries: []history.Recovery{
			{Node: "n1", Healed: 1700 * ms, Served: 2500 * ms},
			{Node: "n2", Healed: 1700 * ms, Served: 1800 * ms},
		},
		Watched: goodWatched(),
	}
}

// entry returns an entry of the stored history of key "k".
func entry(index uint64, op lease.Op, owner string, epoch uint64, moment time.Duration) lease.HistoryEntry {
	return lease.HistoryEntry{Index: index, Op: op, Key: "k", Owner: owner, Epoch: epoch, At: at(moment)}
}

// historyEdit modifies a run in place.
type historyEdit func(*history.Run)

// op changes the operation with that id.
func op(id int, change func(*history.Op)) historyEdit {
	return func(run *history.Run) {
		for i := range run.Ops {
			if run.Ops[i].ID == id {
				change(&run.Ops[i])
			}
		}
	}
}

// add appends a single-attempt operation. Its default ID is well above those of goodRun.
func add(o history.Op) historyEdit {
	return func(run *history.Run) {
		o.Key = "k"
		o.Attempts = 1
		if o.ID == 0 {
			o.ID = 100 + len(run.Ops)
		}
		run.Ops = append(run.Ops, o)
	}
}

// all applies edits in order.
func all(edits ...historyEdit) historyEdit {
	return func(run *history.Run) {
		for _, d := range edits {
			d(run)
		}
	}
}

// without removes the operation with that id.
func without(id int) historyEdit {
	return func(run *history.Run) {
		var kept []history.Op
		for _, o := range run.Ops {
			if o.ID != id {
				kept = append(kept, o)
			}
		}
		run.Ops = kept
	}
}

// only removes all operations but those with these ids.
func only(ids ...int) historyEdit {
	return func(run *history.Run) {
		run.Ops = slices.DeleteFunc(run.Ops, func(o history.Op) bool { return !slices.Contains(ids, o.ID) })
	}
}
