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

// This file turns the history of a finished run into a verdict. The checks of package check use what clients
// saw. The simulation also looks inside the nodes while they run: it counts each such observation
// (evidence.go), and records an event if it finds a violation. Here those counts and events become results.

// clockFastDrift is the highest drift that the clock-fast fault adds.
const clockFastDrift = 0.1

// Check applies the chaos checkers to a result of [Run], plus checkers of the nodes' internal
// state. See [check.Options] for perKey.
func Check(run history.Run, perKey time.Duration) check.Verdict {
	p := drawProfile(uint64(run.Info.Seed))
	o := check.Options{
		PerKey:           perKey,
		Rate:             nodeDrift,
		Recovery:         recoveryTimeout,
		RetainedGrants:   p.historyGrants,
		RetainedRenewals: p.historyRenewals,
		Skip:             map[string]string{},
	}

	// o.Rate is the clock drift that the checks tolerate. Injected clock faults exceed the normal drift.
	for _, fault := range run.Faults {
		switch nemesis.Kind(fault.Kind) {
		case nemesis.ClockFast:
			o.Rate = nodeDrift + clockFastDrift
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
		{"exits", eventExited, "A node exits only because of an injected fault."},
		{"logs", eventDiverged, "No two nodes write different entries under one index and term."},
		{"committed", eventUncommitted, "Every state of a node results from the committed entries."},
		{"durable-apply", eventEarlyApply, "A leader applies a replicated entry only after it has synced it."},
		{"durable-commit", eventEarlyCommit, "A leader sends no commit index beyond what it has synced."},
		{"durable-ack", eventEarlyAck, "A follower acknowledges only entries that it has synced."},
		{"lost-write", eventAppliedLost, "A leader that loses a replicated entry has not applied it."},
		{"step-down", eventEarlyTerm, "A leader that steps down during a write finishes it before it enters a later term."},
		{"snapshot-loop", eventSnapshotLoop, "A follower makes progress after it has installed a snapshot."},
		{"catch-up", eventStuck, "Once faults stop, every node applies all committed entries in time."},
		{"state", eventWrongState, "The records and the history of every node equal those of the model."},
		{"session-rules", eventWrongSession, "A session extends exactly its attached leases, and never resumes."},
		{
			"detached",
			eventSilentDetach,
			"A session reports each key that it no longer extends, unless its holder released it.",
		},
		{"given-up", eventKeptKey, "A holder never extends a lease that it did not receive or has given up."},
		{"session-identity", eventWrongIdentity, "Only the identity that opened a session can renew it."},
		{"session-quota", eventOverQuota, "No identity exceeds its quota of sessions."},
		{"pages", eventWrongPage, "Paged reads return what was requested, in order."},
		{"idle", eventWrongIdle, "The leader retires exactly the idle keys."},
		{"restart", eventFailedRestart, "Every node restarts from its files."},
		{"backup", eventFailedBackup, "A backup is intact and restores into a new cluster."},
	}
}

// reportProgress returns the result of [runner.checkProgress], which waits again and again for a new entry to
// commit. Each wait is called a window. A long window is an outage, and has an eventQuorumWaited with its
// length. Outages are only noted; the check fails if one was so long that it has an eventQuorumStalled.
func reportProgress(run history.Run) check.Check {
	c := checkEvents(run, eventQuorumStalled, check.Check{
		Name:      "progress",
		Guarantee: "A healthy, connected quorum commits in time.",
		Unit:      "windows",
		Examined:  examined(run, eventQuorumStalled),
	})
	outages := 0
	longest := time.Duration(0)
	for _, e := range run.Events {
		if waited, err := time.ParseDuration(e.Detail); err == nil && e.What == eventQuorumWaited {
			outages++
			longest = max(longest, waited)
		}
	}
	c.Notes = append(c.Notes, fmt.Sprintf("%d outages, longest %v", outages, longest))
	return c
}

// checkEvents completes the result c with a violation for each event of the kind what. A check that examined
// nothing and found nothing is skipped, not passed.
func checkEvents(run history.Run, what string, c check.Check) check.Check {
	c.Status = check.Pass
	if c.Examined == 0 {
		c.Status = check.Skipped
		c.Notes = []string{"no evidence"}
	}
	for _, e := range run.Events {
		if e.What != what {
			continue
		}
		if what == eventExited && expectedExit(e.Detail) {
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
	eventExited        = "exited"
	eventDiverged      = "log diverged"
	eventUncommitted   = "state not committed"
	eventSnapshotLoop  = "snapshot loop"
	eventStuck         = "stuck"
	eventWrongState    = "wrong state"
	eventWrongPage     = "wrong page"
	eventWrongIdle     = "wrong idle keys"
	eventFailedRestart = "restart failed"
	eventFailedBackup  = "backup failed"

	eventEarlyApply  = "applied before sync"
	eventEarlyCommit = "committed before sync"
	eventEarlyAck    = "acknowledged before sync"
	eventAppliedLost = "applied a lost entry"
	eventEarlyTerm   = "term changed before sync"

	eventWrongSession  = "wrong session"
	eventSilentDetach  = "detachment not reported"
	eventKeptKey       = "session kept a key"
	eventWrongIdentity = "wrong identity"
	eventOverQuota     = "session quota exceeded"

	eventQuorumWaited  = "quorum waited"
	eventQuorumStalled = "quorum stalled"
)

// expectedExit reports whether the detail of an exit event shows a cause that the simulation injects: a
// shutdown, a removal, or a hung or failing disk. A node that finds its state corrupt exits with the same
// code as after a failed write, so for that code the error must also be the injected one.
func expectedExit(detail string) bool {
	hasCode := func(code int) bool { return strings.HasPrefix(detail, exitText(code)) }
	if hasCode(node.ExitStorage) {
		return strings.Contains(detail, errInjected.Error())
	}
	return hasCode(0) || hasCode(node.ExitHung) || hasCode(node.ExitRemoved)
}

// exitText returns how the detail of an exit event begins.
func exitText(code int) string { return fmt.Sprintf("exit code %d: ", code) }
