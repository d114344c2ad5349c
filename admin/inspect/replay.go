package inspect

import (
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
// entries after it. Its inputs are two fields of the node's [dataDir]: n.stored lists the snapshots, and n.log has the
// entries. Both are nil if the node has no log, and n.log also if the log is corrupt. Damage is not returned as an
// error, but added to the dataDir as a [Problem].

// endOfLog is an index beyond all entries.
const endOfLog = math.MaxUint64

// buildState rebuilds and verifies the state as the node would at startup, and sets n.State. If compareAt is not 0, it
// also sets n.digest to the hash of the state at that log index, for the comparison with other nodes.
//
// One replay usually does both. But if compareAt is 90 and the newest snapshot is at 100, the digest needs a
// second replay, from an older snapshot.
func (n *dataDir) buildState(ctx context.Context, compareAt uint64) error {
	if n.stored == nil {
		return nil
	}
	r, err := n.newReplay(endOfLog)
	if err != nil {
		return err
	}
	if r == nil { // there is nothing to start from
		return nil
	}

	// The replay passes compareAt, unless it starts from a later snapshot.
	inReach := compareAt >= r.appliedIndex && compareAt > 0
	if inReach {
		err = r.computeDigest(ctx, compareAt)
	}
	if err == nil {
		err = r.finish(ctx)
	}
	err = errors.Join(err, r.close())
	if err != nil {
		return err
	}
	if inReach || compareAt == 0 { // the digest is computed, or not wanted
		return nil
	}

	return n.replayForDigest(ctx, compareAt)
}

// replayForDigest sets n.digest with a separate replay, which starts at or before compareAt.
func (n *dataDir) replayForDigest(ctx context.Context, compareAt uint64) error {
	r, err := n.newReplay(compareAt)
	if err != nil {
		return err
	}
	if r == nil { // there is nothing to start from
		return nil
	}
	err = r.computeDigest(ctx, compareAt)
	return errors.Join(err, r.close())
}

// replay builds a state from a snapshot and the log.
type replay struct {
	node  *dataDir
	state *fsm.FSM
	// snapshotIndex is that of the initial snapshot, or 0. appliedIndex is the last entry in the state so far.
	snapshotIndex, appliedIndex uint64
	// stopped is set if an entry could not be applied.
	stopped bool
	// superseded is set if the entries after the snapshot have an earlier term than the snapshot. That happens
	// when a deposed leader has installed its successor's snapshot, but still has its own uncommitted entries.
	// They must not be applied.
	superseded bool
}

// newReplay starts a replay from the newest usable snapshot that is at or before the index limit, and that the
// log continues. Without such a snapshot, it starts from the empty state if the log begins at entry 1.
// Otherwise it returns a nil replay, which is not an error.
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
		return nil, r.close()
	}
	return r, nil
}

// logContinues reports whether the log has no gap after a snapshot at index. If the log
// cannot be used, any snapshot will do.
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

	corrupt, isCorrupt := errors.AsType[*fsm.CorruptSnapshotError](err)
	_, unknownFormat := errors.AsType[*fsm.UnknownSnapshotError](err)
	_, unknownEntries := errors.AsType[*fsm.UnknownEntryError](err)
	if isCorrupt || unknownFormat || unknownEntries {
		p := Problem{Kind: Unsupported, Part: PartSnapshot, File: path, Location: "file contents", Index: s.Index}
		if isCorrupt {
			p.Kind = Corrupt
			p.Location = fmt.Sprintf("offset %d", corrupt.Offset)
		}
		p.Message = fmt.Sprintf("%s is intact, but cannot be used: %v", path, err)
		r.node.addProblemOnce(p)
		return false, nil
	}

	r.snapshotIndex = s.Index
	r.appliedIndex = s.Index
	if l := r.node.log; l != nil {
		term, ok := l.termAt(s.Index + 1)
		r.superseded = ok && term < s.Term
	}
	return err == nil, err
}

func (r *replay) close() error {
	if err := r.state.Close(); err != nil {
		return fmt.Errorf("remove the temporary state: %w", err)
	}
	return nil
}

// advance applies the log up to index, or until an entry cannot be applied.
func (r *replay) advance(ctx context.Context, index uint64) error {
	l := r.node.log
	if l == nil || r.stopped || r.superseded {
		return nil
	}
	return l.forEach(ctx, r.appliedIndex+1, min(index, l.last), func(entries []*raft.Log) error {
		if r.stopped {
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
	p := Problem{
		Part:     PartState,
		File:     r.node.logPath(),
		Location: fmt.Sprintf("entry %d", entry.Index),
		Index:    entry.Index,
	}
	_, malformed := errors.AsType[*fsm.CorruptEntryError](err)
	_, broken := errors.AsType[*fsm.InvariantError](err)
	unknown, unsupported := errors.AsType[*fsm.UnknownEntryError](err)
	switch {
	case unsupported && !unknown.PreRelease(): // a newer binary wrote it; an obsolete format counts as corrupt
		p.Kind = Unsupported
	case unsupported, malformed, broken:
		p.Kind = Corrupt
	default:
		return err
	}
	p.Message = fmt.Sprintf("%s contains an entry that cannot be applied: %v", p.File, err)
	r.node.addProblemOnce(p)
	r.stopped = true
	r.appliedIndex = entry.Index - 1
	return nil
}

// computeDigest sets the node's digest at index, if the replay gets there.
func (r *replay) computeDigest(ctx context.Context, index uint64) error {
	if err := r.advance(ctx, index); err != nil {
		return err
	}
	if r.stopped {
		return nil
	}
	if digests := r.state.Digests(); len(digests) > 0 {
		last := digests[len(digests)-1]
		r.node.digest = digestText(last)
		r.node.digestIndex = last.Index
	}
	return nil
}

// finish applies the rest of the log, verifies the state, and describes it in r.node.State.
func (r *replay) finish(ctx context.Context) error {
	if err := r.advance(ctx, endOfLog); err != nil {
		return err
	}
	stats, err := r.verify()
	if err != nil {
		return err
	}
	if stats == nil { // r.verify() has added a problem
		return nil
	}

	r.node.State = &StateReport{
		SnapshotIndex: r.snapshotIndex,
		AppliedIndex:  r.appliedIndex,
		Complete:      r.node.log != nil && !r.stopped,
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

// verify checks the invariants of every record. On a violation it adds a problem and returns nil.
func (r *replay) verify() (*fsm.Stats, error) {
	stats, err := r.state.Verify()
	if err == nil {
		return &stats, nil
	}
	_, corrupt := errors.AsType[*fsm.CorruptStateError](err)
	_, broken := errors.AsType[*fsm.InvariantError](err)
	if !corrupt && !broken {
		return nil, err
	}
	r.node.addProblemOnce(Problem{
		Kind:    Corrupt,
		Part:    PartState,
		Index:   r.state.AppliedIndex(),
		Message: fmt.Sprintf("the state of %s violates an invariant: %v", r.node.Dir, err),
	})
	return nil, nil
}

func digestText(d query.Digest) string { return hex.EncodeToString(d.Sum[:]) }
