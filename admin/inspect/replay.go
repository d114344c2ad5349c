package inspect

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file rebuilds the state of one node in a temporary state machine: it restores a snapshot, and applies the log
// entries after it. Corruption is not returned as an error, but added to the [dataDir] as a [Problem].

// endOfLog is an index beyond all entries.
const endOfLog = math.MaxUint64

// errNoBase means that a replay has neither a snapshot nor the first log entry to start from.
var errNoBase = errors.New("no snapshot or first log entry to replay from")

// notCompared takes the place of a log index for a node whose state is not compared with others.
const notCompared = 0

// buildState rebuilds and verifies the state as the node would at startup, and sets n.report.State. It also sets
// n.digest to the hash of the state at the log index compareAt. Each stays unset if the node lacks the data for it.
func (n *dataDir) buildState(ctx context.Context, compareAt uint64) error {
	if n.stored == nil {
		return nil
	}
	r, err := n.newReplay(endOfLog)
	if errors.Is(err, errNoBase) {
		return nil
	}
	if err != nil {
		return err
	}

	switch {
	case compareAt == notCompared:
		return r.finishAndClose(ctx)
	case compareAt >= r.snapshotIndex: // the replay passes compareAt on its way
		if err := r.computeDigest(ctx, compareAt); err != nil {
			return errors.Join(err, r.close())
		}
		return r.finishAndClose(ctx)
	default:
		if err := r.finishAndClose(ctx); err != nil {
			return err
		}
		return n.computeOlderDigest(ctx, compareAt)
	}
}

// computeOlderDigest sets n.digest at an index before the newest snapshot, which takes a replay of its own.
func (n *dataDir) computeOlderDigest(ctx context.Context, index uint64) error {
	r, err := n.newReplay(index)
	if errors.Is(err, errNoBase) {
		return nil
	}
	if err != nil {
		return err
	}
	err = r.computeDigest(ctx, index)
	return errors.Join(err, r.close())
}

// replay builds a state from a snapshot and the log.
type replay struct {
	node  *dataDir
	state *fsm.FSM
	// snapshotIndex is that of the initial snapshot, or 0. appliedIndex is the last entry in the state so far.
	snapshotIndex, appliedIndex uint64
	status                      replayStatus
}

// replayStatus says whether a replay applies further entries, and if not, why.
type replayStatus int

const (
	replayRunning replayStatus = iota
	// replayHitBadEntry means that an entry is corrupt or unsupported, so the state is incomplete.
	replayHitBadEntry
	// replaySuperseded means that the entries after the snapshot have an earlier term than the snapshot. That happens
	// when a deposed leader has installed its successor's snapshot, but still has its own uncommitted entries.
	// The state is complete without them.
	replaySuperseded
)

// newReplay starts a replay from the newest usable snapshot that is at or before the index limit, and that the
// log continues. Without such a snapshot, it starts from the empty state if the log begins at entry 1.
// Otherwise it returns [errNoBase].
func (n *dataDir) newReplay(limit uint64) (*replay, error) {
	state, err := fsm.Open(fsm.Config{Dir: filepath.Join(n.scratch, "state")})
	if err != nil {
		return nil, err
	}
	r := &replay{node: n, state: state}
	for _, s := range n.stored.Snapshots {
		if s.Corruption != nil || s.Index > limit || !n.logContinues(s.Index) {
			continue
		}
		restored, err := r.restore(s)
		if err != nil {
			return nil, errors.Join(err, r.close())
		}
		if restored {
			return r, nil
		}
	}
	if n.log == nil || n.log.first != 1 {
		return nil, cmp.Or(r.close(), errNoBase)
	}
	return r, nil
}

// logContinues reports whether no entries are missing between a snapshot at index and the log. That is also true if the
// log is unusable or ends by index, because the state then comes from the snapshot alone.
func (n *dataDir) logContinues(index uint64) bool {
	return n.log == nil || n.log.last <= index || n.log.first <= index+1
}

// restore loads a snapshot into the state, and reports whether it could. Invalid or unsupported content adds a
// problem, and is not an error.
func (r *replay) restore(s storage.Snapshot) (bool, error) {
	path := r.node.path(snapshotsDir, s.ID, snapshotFile)
	file, err := os.Open(path)
	if err != nil {
		return false, err
	}
	err = r.state.Restore(file)
	if p, ok := snapshotProblem(path, s.Index, err); ok {
		r.node.addProblemOnce(p)
		return false, nil
	}
	if err != nil {
		return false, err
	}

	r.snapshotIndex = s.Index
	r.appliedIndex = s.Index
	if l := r.node.log; l != nil {
		if term, ok := l.termAt(s.Index + 1); ok && term < s.Term {
			r.status = replaySuperseded
		}
	}
	return true, nil
}

func (r *replay) finishAndClose(ctx context.Context) error {
	err := r.finish(ctx)
	return errors.Join(err, r.close())
}

func (r *replay) close() error {
	if err := r.state.Close(); err != nil {
		return fmt.Errorf("remove the temporary state: %w", err)
	}
	return nil
}

// advance applies the log up to index. A bad entry is a finding, not an error: it stops the replay and sets r.status.
func (r *replay) advance(ctx context.Context, index uint64) error {
	l := r.node.log
	if l == nil || r.status != replayRunning {
		return nil
	}
	return l.forEach(ctx, r.appliedIndex+1, min(index, l.last), func(entries []*raft.Log) error {
		if r.status != replayRunning {
			return nil
		}
		return r.apply(entries)
	})
}

// apply passes entries to the state machine. Like raft, it leaves out no-op and barrier entries.
func (r *replay) apply(entries []*raft.Log) error {
	var commands []*raft.Log
	for _, e := range entries {
		if e.Type == raft.LogCommand || e.Type == raft.LogConfiguration {
			commands = append(commands, e)
		}
	}
	if len(commands) > 0 {
		for i, response := range r.state.ApplyBatch(commands) {
			if err, failed := response.(error); failed && !isRejection(err) {
				return r.stopAt(commands[i], err)
			}
		}
	}
	r.appliedIndex = entries[len(entries)-1].Index
	return nil
}

// isRejection reports whether err is a normal rejection, such as a stale term or an invalid
// request, rather than a state machine failure.
func isRejection(err error) bool {
	_, ok := errors.AsType[*fsm.TermError](err)
	return ok || lease.CodeOf(err) != ""
}

// stopAt ends the replay before an entry that cannot be applied, and adds a problem. If err does not show that the
// entry is corrupt or unsupported, it only returns err.
func (r *replay) stopAt(entry *raft.Log, err error) error {
	p, ok := entryProblem(r.node.logPath(), entry.Index, err)
	if !ok {
		return err
	}
	r.node.addProblemOnce(p)
	r.status = replayHitBadEntry
	r.appliedIndex = entry.Index - 1
	return nil
}

// computeDigest sets the node's digest at index, if the replay gets there.
func (r *replay) computeDigest(ctx context.Context, index uint64) error {
	if err := r.advance(ctx, index); err != nil {
		return err
	}
	if r.status == replayHitBadEntry {
		return nil
	}
	if digests := r.state.Digests(); len(digests) > 0 {
		last := digests[len(digests)-1]
		r.node.digest = digestText(last)
		r.node.digestIndex = last.Index
	}
	return nil
}

// finish applies the rest of the log, verifies the state, and describes it in r.node.report.State.
func (r *replay) finish(ctx context.Context) error {
	if err := r.advance(ctx, endOfLog); err != nil {
		return err
	}
	stats, err := r.state.Verify()
	if p, ok := stateProblem(r.node.report.Dir, r.state.AppliedIndex(), err); ok {
		r.node.addProblemOnce(p)
		return nil
	}
	if err != nil {
		return err
	}

	r.node.report.State = &StateReport{
		SnapshotIndex: r.snapshotIndex,
		AppliedIndex:  r.appliedIndex,
		Complete:      r.node.log != nil && r.status != replayHitBadEntry,
		Keys:          stats.Keys,
		Held:          stats.Held,
		Sessions:      stats.Sessions,
		HighestEpoch:  stats.HighestEpoch,
		BaseEpoch:     stats.BaseEpoch,
		NowMS:         stats.Now.Millis(),
		DigestIndex:   stats.Digest.Index,
		Digest:        digestText(stats.Digest),
	}
	return nil
}

func digestText(d query.Digest) string { return hex.EncodeToString(d.Sum[:]) }
