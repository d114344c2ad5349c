package check_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// With the option Application, the holders are a user's program, which reports its writes and its "local views": the
// periods in which it considered a lease valid. With RequireEvidence, a check that had nothing to examine is Unknown
// instead of skipped. goodRun is a valid history with three owners, and all combines edits of a history.

func TestEmptyRunPassesNoCheck(t *testing.T) {
	for _, required := range []bool{false, true} {
		for _, c := range runChecks(history.Run{}, check.Options{Application: true, RequireEvidence: required}).Checks {
			mustBeUnknown := required && c.Name != "slow" && c.Name != "sessions" // these two are skipped
			if c.Status == check.Pass || (mustBeUnknown && c.Status != check.Unknown) || len(c.Notes) == 0 {
				t.Errorf("RequireEvidence = %v: check = %+v, want a note and no pass (unknown if evidence is required)",
					required, c)
			}
		}
	}
}

// Only the reports of the first owner are kept, so the checks that compare owners prove nothing.
func TestSingleOwnerIsNoEvidence(t *testing.T) {
	run := goodRun()
	run.LocalViews = run.LocalViews[:2]
	run.Writes = run.Writes[:1]
	v := runChecks(run, check.Options{Application: true, RequireEvidence: true})
	for _, name := range []string{"exclusion", "fencing", "takeover"} {
		if c := v.Check(name); c.Status != check.Unknown {
			t.Errorf("check = %+v, want unknown", c)
		}
	}
}

// The takeover check fails a program that keeps writing after it has lost its lease. Here "a" holds epoch 1 until 1 s,
// and "b" holds epoch 2 from 2 s, so every write of "a" from 3 s on is late.
//
// A correct program can have a burst of late writes in flight, so the check counts "rounds" of writes. Rounds are at
// least 100 ms apart, and "a" starts a new round only if "b" has written since the previous one. The result is:
//
//	Fail     if "a" makes more than 5 rounds, or writes after it has released the lease
//	Pass     if "a" had the chance to fail: it has lost the lease, and kept running while "b" made 10 rounds
//	Unknown  otherwise
func TestTakeover(t *testing.T) {
	// writes adds n writes with the epoch token. The first is at 3 s.
	writes := func(holder string, token uint64, n int, every time.Duration) historyEdit {
		return func(r *history.Run) {
			for i := range n {
				r.Writes = append(r.Writes, history.Write{
					Holder: holder,
					Key:    "k",
					Token:  token,
					At:     3*time.Second + time.Duration(i)*every,
				})
			}
		}
	}
	event := func(what, detail string) historyEdit {
		return func(r *history.Run) {
			r.Events = []history.NodeEvent{{Node: "a", What: what, Detail: detail, At: time.Second}}
		}
	}
	epochOnly := func(r *history.Run) {
		for i := range r.Writes {
			r.Writes[i].EpochOnly = true
		}
	}
	successor := writes("b", 2, 1000, 10*ms)
	release := func(r *history.Run) { r.LocalViews[0].Released = true }
	// reacquire gives epoch 2 to "a" too. Time alone then separates the rounds of its writes with epoch 1.
	reacquire := func(r *history.Run) { r.LocalViews[1].Holder = "a" }
	for name, c := range map[string]struct {
		edit historyEdit
		want check.Status
	}{
		"stops":                  {successor, check.Pass},
		"many writes in flight":  {all(successor, writes("a", 1, 300, ms)), check.Pass},
		"a few very late writes": {all(successor, writes("a", 1, 5, time.Second)), check.Pass},
		"slow resource":          {writes("a", 1, 50, time.Second), check.Unknown},
		"keeps writing slowly": {
			all(writes("b", 2, 5, 10*time.Second), writes("a", 1, 5, 10*time.Second)),
			check.Unknown,
		},
		"keeps writing batches":         {all(writes("b", 2, 50, ms), writes("a", 1, 50, ms)), check.Unknown},
		"keeps writing":                 {all(successor, writes("a", 1, 6, 100*ms)), check.Fail},
		"reuses an epoch":               {all(reacquire, writes("a", 1, 6, 100*ms)), check.Fail},
		"writes after a release":        {all(release, writes("a", 1, 1, 0)), check.Fail},
		"only releases":                 {all(successor, release), check.Unknown},
		"is killed":                     {all(successor, event("exited", history.StoppedByHarness)), check.Unknown},
		"exits by itself":               {all(successor, event("exited", "exit status 4")), check.Pass},
		"shares an epoch":               {all(successor, writes("c", 2, 1, 0)), check.Fail},
		"keeps printing epochs":         {all(successor, writes("a", 1, 6, 100*ms), epochOnly), check.Fail},
		"epoch arrives after a release": {all(release, writes("a", 1, 1, 0), epochOnly), check.Unknown},
		"fault without takeover":        {all(successor, event(history.NoTakeover, "")), check.Unknown},
	} {
		run := history.Run{LocalViews: []history.LocalView{
			{Holder: "a", Key: "k", Epoch: 1, Until: time.Second},
			{Holder: "b", Key: "k", Epoch: 2, From: 2 * time.Second, Until: time.Minute},
		}}
		c.edit(&run)
		if got := runChecks(run, check.Options{Application: true, RequireEvidence: true}).Check("takeover"); got.Status != c.want {
			t.Errorf("%s: takeover check = %+v, want %s", name, got, c.want)
		}
	}
}

// The reports of "a" are delayed, by a pause or a buffer, and arrive together among those of its successor.
func TestEpochsAloneGiveVerdict(t *testing.T) {
	run := history.Run{Writes: []history.Write{{Holder: "a", Key: "k", Token: 1, EpochOnly: true}}}
	for i := range time.Duration(20) {
		run.Writes = append(run.Writes,
			history.Write{Holder: "b", Key: "k", Token: 2, At: time.Second + i*100*ms, EpochOnly: true},
			history.Write{Holder: "a", Key: "k", Token: 1, At: 2*time.Second + i*ms, EpochOnly: true})
	}
	application, cluster := runChecks(run, check.Options{Application: true, RequireEvidence: true}).Split()
	assert.Equal(t, check.Pass, application.Check("takeover").Status)
	assert.Equal(t, check.Pass, application.Status(), application.Summary())
	assert.Empty(t, cluster.Violations())
}

func TestAdviceNamesOnlyMissingFaults(t *testing.T) {
	for name, c := range map[string]struct {
		run               history.Run
		application, want bool
	}{
		"no faults":      {application: true, want: true},
		"only kills":     {run: history.Run{Faults: []history.Fault{{Kind: "kill-owner"}}}, application: true, want: true},
		"paused":         {run: history.Run{Faults: []history.Fault{{Kind: "pause-owner"}}}, application: true},
		"no takeover":    {run: history.Run{Events: []history.NodeEvent{{What: history.NoTakeover}}}, application: true},
		"no application": {},
	} {
		summary := runChecks(c.run, check.Options{Application: c.application, RequireEvidence: true}).Summary()
		assert.Equal(t, c.want, strings.Contains(summary, "in --faults"), "%s: %s", name, summary)
		assert.Equal(t, c.application, strings.Contains(summary, "application"), "%s: %s", name, summary)
	}
}

// The sequence numbers of the writes have a gap, so one write was not reported. That is allowed only for a user's
// program.
func TestFencingAllowsUnreportedWriteOfApplication(t *testing.T) {
	run := goodRun()
	run.Writes[3].Seq++
	for application, want := range map[bool]check.Status{false: check.Unknown, true: check.Pass} {
		if got := runChecks(run, check.Options{Application: application}).Check("fencing"); got.Status != want {
			t.Errorf("fencing check = %+v, want %s", got, want)
		}
	}
}

// The cluster misses a recovery limit of 1 ms. If the run tests a user's program, that only makes it inconclusive.
func TestSlowClusterDoesNotFailApplication(t *testing.T) {
	for application, want := range map[bool]check.Status{false: check.Fail, true: check.Unknown} {
		if got := runChecks(goodRun(), check.Options{Application: application, Recovery: ms}).Check("liveness"); got.Status != want {
			t.Errorf("liveness check = %+v, want %s", got, want)
		}
	}
}
