package sim

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
	"github.com/leasenode/leasenode/node"
)

// maxDrift is the highest drift that the clock-fast fault adds.
const maxDrift = 0.1

// Check applies the chaos checkers to a result of [Run], plus checkers of the nodes' internal
// state.
func Check(run history.Run) check.Verdict {
	p := drawProfile(uint64(run.Info.Seed))
	o := check.Options{
		Rate:             nodeDrift,
		Recovery:         recovery,
		RetainedGrants:   p.historyGrants,
		RetainedRenewals: p.historyRenewals,
		Skip:             map[string]string{},
	}
	for _, fault := range run.Faults {
		switch nemesis.Kind(fault.Kind) {
		case nemesis.ClockFast:
			o.Rate = nodeDrift + maxDrift
		case nemesis.ClockJump:
			o.Skip["clock"] = "the run includes clock jumps"
		}
	}

	v := check.Run(run, o)
	for _, c := range eventChecks() {
		empty := check.Check{Name: c.name, Guarantee: c.guarantee, Unit: "observations", Examined: examined(run, c.event)}
		v.Checks = append(v.Checks, checkEvents(run, c.event, empty))
	}
	v.Checks = append(v.Checks, reportProgress(run))
	return v
}

// eventCheck is a check that the simulation performs while it runs. It records each violation as an
// event in the history, so the check fails if the history has that event.
type eventCheck struct{ name, event, guarantee string }

func eventChecks() []eventCheck {
	return []eventCheck{
		{"exits", exited, "A node exits only because of an injected fault."},
		{"logs", diverged, "No two nodes write different entries under one index and term."},
		{"committed", uncommitted, "Every state of a node results from the committed entries."},
		{"durable-apply", earlyApply, "A leader applies a replicated entry only after it has synced it."},
		{"durable-commit", earlyCommit, "A leader sends no commit index beyond what it has synced."},
		{"durable-ack", earlyAck, "A follower acknowledges only entries that it has synced."},
		{"lost-write", appliedLost, "A leader that loses a replicated entry has not applied it."},
		{"step-down", earlyTerm, "A leader that steps down during a write finishes it before it enters a later term."},
		{"snapshot-loop", snapshotLoop, "A follower makes progress after it has installed a snapshot."},
		{"catch-up", stuck, "Once faults stop, every node applies all committed entries in time."},
		{"state", wrongState, "The records and the history of every node equal those of the model."},
		{"session-rules", wrongSession, "A session extends exactly its attached leases, and never resumes."},
		{
			"detached",
			silentDetach,
			"A session reports each key that it no longer extends, unless its holder released it.",
		},
		{"given-up", keptKey, "A holder never extends a lease that it did not receive or has given up."},
		{"session-identity", wrongIdentity, "Only the identity that opened a session can renew it."},
		{"session-quota", overQuota, "No identity exceeds its quota of sessions."},
		{"pages", wrongPage, "Paged reads return what was requested, in order."},
		{"idle", wrongIdle, "The leader retires exactly the idle keys."},
		{"restart", failedRestart, "Every node restarts from its files."},
		{"backup", failedBackup, "A backup is intact and restores into a new cluster."},
	}
}

// reportProgress reports the windows of [runner.checkProgress], and how many of them were outages.
func reportProgress(run history.Run) check.Check {
	c := checkEvents(run, quorumStalled, check.Check{
		Name:      "progress",
		Guarantee: "A healthy, connected quorum commits in time.",
		Unit:      "windows",
		Examined:  examined(run, quorumStalled),
	})
	outages := 0
	longest := time.Duration(0)
	for _, e := range run.Events {
		if waited, err := time.ParseDuration(e.Detail); err == nil && e.What == quorumWaited {
			outages++
			longest = max(longest, waited)
		}
	}
	c.Notes = append(c.Notes, fmt.Sprintf("%d outages, longest %v", outages, longest))
	return c
}

// checkEvents adds a violation to c for each event of one kind, except for expected exits.
func checkEvents(run history.Run, what string, c check.Check) check.Check {
	c.Status = check.Pass
	if c.Examined == 0 {
		c.Status = check.Skipped
		c.Notes = []string{"no evidence"}
	}
	for _, e := range run.Events {
		if e.What != what || what == exited && expectedExit(e.Detail) {
			continue
		}
		c.Status = check.Fail
		c.Found++
		if c.Found <= check.MaxViolations {
			c.Violations = append(c.Violations, check.Violation{
				Check: c.Name,
				From:  e.At,
				Until: e.At,
				Text:  cmp.Or(e.Node, "cluster") + ": " + e.Detail,
			})
		}
	}
	return c
}

// The events that [Check] looks for.
const (
	exited        = "exited"
	diverged      = "log diverged"
	uncommitted   = "state not committed"
	snapshotLoop  = "snapshot loop"
	stuck         = "stuck"
	wrongState    = "wrong state"
	wrongPage     = "wrong page"
	wrongIdle     = "wrong idle keys"
	failedRestart = "restart failed"
	failedBackup  = "backup failed"

	earlyApply  = "applied before sync"
	earlyCommit = "committed before sync"
	earlyAck    = "acknowledged before sync"
	appliedLost = "applied a lost entry"
	earlyTerm   = "term changed before sync"

	wrongSession  = "wrong session"
	silentDetach  = "detachment not reported"
	keptKey       = "session kept a key"
	wrongIdentity = "wrong identity"
	overQuota     = "session quota exceeded"

	quorumWaited  = "quorum waited"
	quorumStalled = "quorum stalled"
)

// expectedExit reports whether a node was stopped or removed, or had an injected disk fault. A node
// that finds its state corrupt also exits with [node.ExitStorage], so that code is not enough.
func expectedExit(detail string) bool {
	has := func(code int) bool { return strings.HasPrefix(detail, exitText(code)) }
	if has(node.ExitStorage) {
		return strings.Contains(detail, errInjected.Error())
	}
	return has(0) || has(node.ExitHung) || has(node.ExitRemoved)
}

func exitText(code int) string { return fmt.Sprintf("exit code %d: ", code) }
