package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// This file makes the nodes take and install snapshots. The clients write far too little for that, so the harness pads
// the log:
//
//   - After each phase, until the nodes have taken a snapshot. Later faults then restart them from it.
//   - After the last phase, while a follower is down, until the leader has deleted the entries that the follower needs.

// smallLog has the flags that make leasenode take snapshots, and delete its log, as early as it can. A chaosnode has
// lower limits built in.
var smallLog = []string{"--snapshot-mib", "1", "--log-tail-mib", "1"}

const (
	// laggingFollower is the kind of the fault that keeps a follower down until it needs a snapshot.
	laggingFollower = "lagging-follower"
	// lagSnapshots is how many snapshots the leader takes meanwhile. It retains up to 4 MiB for a follower that has
	// just responded. The first two may cover nothing new, and n1 and n2 take the others over 0.75 MiB apart.
	lagSnapshots = 8
	// transferAttempts allows for elections on a busy machine.
	transferAttempts = 3
	// paddingReleases is the size of one batch of padding, about 190 KiB.
	paddingReleases = 250
	// maxPaddingBatches keeps a node that takes no snapshots from filling the disk.
	maxPaddingBatches = 200
)

var errLeaderChanged = errors.New("the leader changed")

// testsSnapshots reports whether the run must transfer a snapshot. Unless it tests an upgrade, a run does not if
// it has no faults, or is about a user's program.
func (c *runConfig) testsSnapshots() bool {
	testsCluster := len(c.schedule.Steps) > 0 && !c.hasApplication()
	return c.nodes > 1 && (testsCluster || c.oldBinary != "")
}

// snapshotTransfer is a snapshot that a leader must send to a follower. Both are indexes of nodes.
type snapshotTransfer struct {
	leader, follower int
	text             string
}

// transferSnapshots makes n2 install a snapshot of n1. To test an upgrade, n2 restarts with the new binary, and sends
// one back. n1 always runs the old binary, which holds the cluster's entry version.
func (t *chaosRun) transferSnapshots(ctx context.Context, sys system) {
	transfers := []snapshotTransfer{{leader: 0, follower: 1, text: "a snapshot from n1 to n2"}}
	if t.oldBinary != "" {
		transfers = []snapshotTransfer{
			{leader: 0, follower: 1, text: "a snapshot from n1 to n2 (old binary to new)"},
			{leader: 1, follower: 0, text: "a snapshot from n2 to n1 (new binary to old)"},
		}
	}
	for _, transfer := range transfers {
		err := errLeaderChanged
		for attempt := 0; attempt < transferAttempts && errors.Is(err, errLeaderChanged); attempt++ {
			err = t.transferSnapshot(ctx, sys, transfer)
		}
		if ctx.Err() != nil && t.oldBinary == "" { // any installation so far is evidence enough
			return
		}
		if err != nil {
			if ctx.Err() != nil {
				err = errors.New("the run was interrupted")
			}
			t.recorder.AddEvent(history.NodeEvent{
				Node:   sys.Names()[transfer.follower],
				What:   history.NoSnapshotTransfer,
				At:     t.now(),
				Detail: fmt.Sprintf("could not transfer %s: %v", transfer.text, err),
			})
			return
		}
	}
}

// transferSnapshot makes one attempt. An error says why it is inconclusive. The follower's recovery does not show
// that it has caught up, because it forwards requests to the leader.
func (t *chaosRun) transferSnapshot(ctx context.Context, sys system, transfer snapshotTransfer) error {
	leader, follower := sys.Names()[transfer.leader], sys.Names()[transfer.follower]
	elected, err := t.elect(ctx, sys, leader)
	if err != nil {
		return err
	}

	t.printProgress(t.now(), laggingFollower+": "+transfer.text)
	fault := history.Fault{Kind: laggingFollower, Targets: []string{follower}, Detail: transfer.text, From: t.now()}
	if err := sys.Kill(transfer.follower); err != nil {
		return err
	}
	installedBefore := t.countEvents(follower, history.SnapshotInstalled)
	var padErr error
	for n := 0; n < lagSnapshots && padErr == nil; n++ {
		padErr = t.padLog(ctx, sys, leader)
	}
	sys.UpgradeAtNextStart(transfer.follower)
	startErr := sys.Start(transfer.follower)
	fault.Until = t.now()
	t.recorder.AddFault(fault)
	if err := errors.Join(padErr, startErr); err != nil {
		return err
	}

	t.measureRecovery(ctx, fault.Until)
	installed := poll(ctx, t.evidenceTimeout(), func() bool {
		return t.countEvents(follower, history.SnapshotInstalled) > installedBefore
	})
	switch {
	case t.lastElection() != elected: // another node may have sent the snapshot, or still have the entries
		return errLeaderChanged
	case !installed:
		return fmt.Errorf("%s did not install it (see nodes/%s.log)", follower, follower)
	}
	return nil
}

// elect makes node the leader of a healthy cluster, and returns the event of its election.
func (t *chaosRun) elect(ctx context.Context, sys system, node string) (elected history.NodeEvent, _ error) {
	timeout := t.evidenceTimeout()
	if !poll(ctx, timeout, func() bool { return hasHealthyVoters(ctx, sys) }) {
		return elected, fmt.Errorf("not all nodes were healthy voters within %v", timeout)
	}
	leads := poll(ctx, timeout, func() bool {
		sys.operator.Lead(ctx, node)
		elected = t.lastElection()
		return elected.Node == node
	})
	if !leads {
		return elected, fmt.Errorf("%s did not become the leader within %v", node, timeout)
	}
	return elected, nil
}

// hasHealthyVoters reports whether the operator has undone all membership faults, so that one node can be spared.
func hasHealthyVoters(ctx context.Context, sys system) bool {
	ctx, cancel := context.WithTimeout(ctx, digestTimeout)
	defer cancel()
	status, err := sys.client.Status(ctx)
	lacksVote := func(m client.Member) bool { return !m.Healthy || m.Role == "learner" }
	return err == nil && len(status.Members) == sys.Nodes() && !slices.ContainsFunc(status.Members, lacksVote)
}

// padLog writes to the log until node has taken another snapshot. It releases a key that nobody holds, which
// takes an entry, but changes no state that the checkers see.
func (t *chaosRun) padLog(ctx context.Context, sys system, node string) error {
	timeout := t.evidenceTimeout()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	padding := slices.Repeat([]lease.ReleaseRequest{{
		Key:   strings.Repeat("k", lease.MaxKeyBytes),
		Owner: strings.Repeat("o", lease.MaxOwnerBytes),
		Epoch: 1,
	}}, paddingReleases)
	before := t.countEvents(node, history.SnapshotTaken)
	hasSnapshot := func() bool { return t.countEvents(node, history.SnapshotTaken) > before }
	batches := 0
	poll(ctx, timeout, func() bool {
		if _, err := sys.client.BatchRelease(ctx, padding); err == nil {
			batches++
		}
		return hasSnapshot() || batches == maxPaddingBatches
	})
	if !hasSnapshot() {
		return fmt.Errorf("%s took no snapshot after %d batches of padding", node, batches)
	}
	return nil
}

func (t *chaosRun) countEvents(node, what string) int {
	isOther := func(e history.NodeEvent) bool { return e.Node != node || e.What != what }
	return len(slices.DeleteFunc(t.recorder.Events(), isOther))
}

// lastElection returns the latest event of a node that became the leader.
func (t *chaosRun) lastElection() history.NodeEvent {
	for _, e := range slices.Backward(t.recorder.Events()) {
		if e.What == history.BecameLeader {
			return e
		}
	}
	return history.NodeEvent{}
}
