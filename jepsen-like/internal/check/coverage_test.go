package check_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

func TestLoadNeedsSuccessfulRenewalsAndReleases(t *testing.T) {
	ops := func(n int, kind history.Kind, outcome history.Outcome) []history.Op {
		return slices.Repeat([]history.Op{{Key: "k", Kind: kind, Outcome: outcome}}, n)
	}
	for _, c := range []struct {
		renewals, releases int
		want               check.Status
	}{{20, 20, check.Pass}, {19, 20, check.Unknown}, {20, 19, check.Unknown}} {
		run := history.Run{Ops: slices.Concat(
			ops(c.renewals, history.Renew, history.OK), ops(1, history.Renew, history.Lost),
			ops(c.releases, history.Release, history.OK), ops(1, history.Release, history.Lost),
		)}
		// The operations are not a possible history, so the search for one is of no use.
		o := check.Options{Load: true, Skip: map[string]string{"linearizable": "not needed"}}
		assert.Equal(t, c.want, runChecks(run, o).Check("load").Status, "%+v", c)
	}
}

func TestSnapshotsNeedEveryTransfer(t *testing.T) {
	result := func(events ...history.NodeEvent) check.Check {
		return runChecks(history.Run{Events: events}, check.Options{Snapshots: true, RequireEvidence: true}).Check("snapshots")
	}
	installed := history.NodeEvent{Node: "n2", What: history.SnapshotInstalled}
	assert.Equal(t, check.Pass, result(installed).Status)
	assert.Equal(t, check.Unknown, result(history.NodeEvent{Node: "n1", What: history.SnapshotTaken}).Status)

	oneWay := result(installed, history.NodeEvent{Node: "n1", What: history.NoSnapshotTransfer, Detail: "the reason"})
	assert.Equal(t, check.Unknown, oneWay.Status)
	assert.Equal(t, []string{"the reason"}, oneWay.Notes)
}
