package spec_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/admin/backup"
	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file is the cluster's side of TestReplay (replay_test.go). Its methods perform the steps of the model in
// cluster.pml on the real state machine, and return their results in the model's words.

// cluster drives a real state machine, in place of raft and the leader.
type cluster struct {
	t           *testing.T
	fsm         *fsm.FSM
	index, term uint64        // of the latest log entry
	reading     lease.Instant // the time on the leader's clock
	lag         time.Duration // how far that is behind the clock of the previous leader
	highest     uint64        // the latest epoch granted

	backupPath string
	restore    *backup.Restore
	base       uint64 // the epoch above which the latest restore has started all keys
	stepsLeft  int    // how many more steps of the restore succeed before it is interrupted
}

// newCluster returns the model's initial state, in which otherKey has been granted once and is free.
func newCluster(t *testing.T) *cluster {
	c := &cluster{t: t, backupPath: filepath.Join(t.TempDir(), "backup")}
	c.start()
	c.apply(fsm.EncodeBatch(c.stamp(), [][]byte{
		fsm.EncodeMutation(protocol.Mutation{Op: lease.OpAcquire, Key: otherKey, Owner: ours, TTL: ttl}),
		fsm.EncodeMutation(protocol.Mutation{Op: lease.OpRelease, Key: otherKey, Owner: ours, Epoch: 1}),
	}))
	return c
}

// start begins with an empty state.
func (c *cluster) start() {
	f, err := fsm.Open(fsm.Config{Dir: c.t.TempDir()})
	require.NoError(c.t, err)
	c.t.Cleanup(func() { require.NoError(c.t, f.Close()) })
	c.fsm = f
	c.elect()
}

func (c *cluster) apply(entry []byte) any {
	c.index++
	return c.fsm.Apply(&raft.Log{Index: c.index, Term: c.term, Type: raft.LogCommand, Data: entry})
}

// wall returns the time of day. It jumps by a day with each leader, which must not affect any lease.
func (c *cluster) wall() time.Time { return time.Unix(int64(c.term)*24*60*60, 0) }

func (c *cluster) stamp() fsm.Stamp {
	return fsm.Stamp{Reading: c.reading, Term: c.term, Wall: c.wall()}
}

func (c *cluster) tick() { c.reading = c.reading.Add(tick) }

// elect opens a new term. Its leader continues from the time in the log, which may be behind its predecessor.
func (c *cluster) elect() {
	settings := fsm.DefaultSettings()
	settings.HistoryGrants = history
	settings.MaxTTL = uint64(ttl.Milliseconds())
	c.term++
	opened := c.apply(fsm.EncodeOpening(fsm.Opening{Wall: c.wall(), Settings: settings})).(fsm.Opened)
	c.reading, c.lag = opened.Now, c.reading.Sub(opened.Now)
}

// staleEntry applies an empty batch with the term and the clock of the previous leader, which must be rejected.
func (c *cluster) staleEntry() string {
	response := c.apply(fsm.EncodeBatch(fsm.Stamp{Reading: c.reading.Add(c.lag), Term: c.term - 1}, nil))
	if _, ok := response.(*fsm.TermError); ok {
		return "WrongTerm 0"
	}
	return noResult
}

// stray applies a request whose response no holder uses, such as that of a rival or an operator. op is the model's name
// for the operation. stray returns the result as [cluster.commit] does.
func (c *cluster) stray(op, owner string, epoch uint64, ttl time.Duration) string {
	if op == "Noop" {
		c.apply(fsm.EncodeBatch(c.stamp(), nil))
		return noResult
	}
	m := map[string]protocol.Mutation{
		"Acquire":         {Op: lease.OpAcquire, RequestID: fmt.Sprintf("stray-%020d", c.index)},
		"Renew":           {Op: lease.OpRenew},
		"Release":         {Op: lease.OpRelease},
		"Forget":          {Op: lease.OpForget},
		"Evict":           {Op: lease.OpEvict, Mode: lease.EvictAtEnd},
		"Retire":          {Op: lease.OpRetire, Mode: lease.RetireFree},
		"RetireIdle":      {Op: lease.OpRetire, Mode: protocol.RetireIdle},
		"RetireWithFloor": {Op: lease.OpRetire, Mode: lease.RetireWithFloor},
	}[op]
	m.Key = key
	m.Owner = owner
	m.Epoch = epoch
	m.TTL = ttl
	_, result := c.commit(m)
	return result
}

// commit applies m, and returns its outcome, also in the model's terms: a verdict and the remaining ticks,
// such as "Held 2".
func (c *cluster) commit(m protocol.Mutation) (protocol.Outcome, string) {
	response := c.apply(fsm.EncodeBatch(c.stamp(), [][]byte{fsm.EncodeMutation(m)}))
	outcomes, ok := response.([]protocol.Outcome)
	if !ok {
		return protocol.Outcome{}, fmt.Sprint(response)
	}
	o := outcomes[0]
	result, remaining := "Unchanged", o.Result.Remaining
	switch err := o.Err.(type) {
	case nil:
		// A renewal that does not extend the lease reports no change. It enters the history all the same, so the model
		// counts it as written.
		if o.Result.Changed || c.lastEntryInHistory() {
			result = "Written"
		}
		if m.Op == lease.OpAcquire {
			c.highest = o.Result.Record.Epoch
		}
	case *lease.HeldError:
		result, remaining = "Held", err.Remaining
	case *lease.LostError:
		result, remaining = "Lost", err.Remaining
	case *lease.RestoringError:
		result, remaining = "Restoring", err.Remaining
	case *lease.InUseError:
		result = "InUse"
	default:
		result = err.Error()
	}
	return o, fmt.Sprintf("%s %v", result, inTicks(remaining))
}

func (c *cluster) lastEntryInHistory() bool {
	view, err := c.fsm.History(query.History{Key: key})
	require.NoError(c.t, err)
	return len(view.Entries) > 0 && view.Entries[len(view.Entries)-1].Index == c.index
}

// operatorTime is the time of day for backups and restores. A restore starts the new epochs from that time in
// microseconds, so the model assumes that it exceeds every epoch so far (wallClock in cluster.pml).
func (c *cluster) operatorTime() time.Time { return time.UnixMicro(int64(max(c.highest, c.base) + 1)) }

func (c *cluster) backup() {
	var b bytes.Buffer
	info := fsm.BackupInfo{ClusterID: fmt.Sprintf("%032x", c.base), Created: c.operatorTime()}
	require.NoError(c.t, c.fsm.WriteBackup(&b, info))
	require.NoError(c.t, os.WriteFile(c.backupPath, b.Bytes(), 0o600))
}

// beginRestore replaces the state machine with an empty one, and runs the first step of restoring the backup.
func (c *cluster) beginRestore() {
	var err error
	c.restore, err = backup.Prepare(c.backupPath, backup.Options{Now: c.operatorTime()})
	require.NoError(c.t, err)
	c.start()
	c.runRestore(1)
}

// runRestore resumes the restore, and interrupts it after that many steps.
func (c *cluster) runRestore(steps int) {
	c.stepsLeft = steps
	_, err := c.restore.Run(c.t.Context(), c, func(p lease.RestoreProgress) { c.base = p.BaseEpoch })
	if !errors.Is(err, lease.ErrUnavailable) {
		require.NoError(c.t, err)
	}
}

// Restore implements [backup.Cluster]. It applies one step of a restore, or fails if stepsLeft is used up.
func (c *cluster) Restore(_ context.Context, step []byte) (lease.RestoreProgress, error) {
	if c.stepsLeft == 0 {
		return lease.RestoreProgress{}, lease.ErrUnavailable
	}
	c.stepsLeft--
	response := c.apply(fsm.EncodeRestore(c.stamp(), step))
	if err, ok := response.(error); ok {
		return lease.RestoreProgress{}, err
	}
	return response.(lease.RestoreProgress), nil
}
