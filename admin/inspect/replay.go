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

// buildState rebuilds and verifies the state as the node would at startup. If compareAt is not 0,
// it also computes the digest at that index, replaying from an older snapshot if necessary.
func (n *dataDir) buildState(ctx context.Context, compareAt uint64) error {
	if n.report == nil {
		return nil
	}
	r, err := n.newReplay(math.MaxUint64)
	if err != nil || r == nil {
		return err
	}

	// The replay passes compareAt, unless it starts from a later snapshot.
	inReach := compareAt >= r.upTo && compareAt > 0
	if inReach {
		err = r.computeDigest(ctx, compareAt)
	}
	if err == nil {
		err = r.finish(ctx)
	}
	err = errors.Join(err, r.close())
	if err != nil || inReach || compareAt == 0 {
		return err
	}

	// Replay again, from an older snapshot.
	r, err = n.newReplay(compareAt)
	if err != nil || r == nil {
		return err
	}
	err = r.computeDigest(ctx, compareAt)
	return errors.Join(err, r.close())
}

// replay builds a state from a snapshot and the log.
type replay struct {
	node  *dataDir
	state *fsm.FSM
	// snapshot is the index of the initial snapshot, or 0. upTo is the last applied index.
	snapshot, upTo uint64
	// stopped is set if an entry could not be applied.
	stopped bool
	// superseded is set if the entries after the snapshot have an earlier term. They were never
	// committed, and stay in the log until the leader replaces them.
	superseded bool
}

// newReplay begins with the newest usable snapshot up to limit that the log continues. It
// returns nil if there is none and the log lacks its first entries.
func (n *dataDir) newReplay(limit uint64) (*replay, error) {
	state, err := fsm.Open(fsm.Config{Dir: filepath.Join(n.scratch, "state")})
	if err != nil {
		return nil, err
	}
	r := &replay{node: n, state: state}
	for _, s := range n.report.Snapshots {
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

// restore reports whether the snapshot could be restored. If not, it adds a problem.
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

	r.snapshot = s.Index
	r.upTo = s.Index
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
	return l.forEach(ctx, r.upTo+1, min(index, l.last), func(entries []*raft.Log) error {
		if r.stopped {
			return nil
		}
		return r.apply(entries)
	})
}

// apply passes the state machine the entries that raft passes it: no no-ops and barriers.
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
	r.upTo = entries[len(entries)-1].Index
	return nil
}

// isRejection reports whether err is a normal rejection, such as a stale term or an invalid
// request, rather than a state machine failure.
func isRejection(err error) bool {
	_, ok := errors.AsType[*fsm.TermError](err)
	return ok || lease.CodeOf(err) != ""
}

// stopAt ends the replay before an entry that cannot be applied, and adds a problem. It
// returns err if that is not about the entry.
func (r *replay) stopAt(entry *raft.Log, err error) error {
	p := Problem{
		Kind:     Corrupt,
		Part:     PartState,
		File:     r.node.logPath(),
		Location: fmt.Sprintf("entry %d", entry.Index),
		Index:    entry.Index,
	}
	_, malformed := errors.AsType[*fsm.CorruptEntryError](err)
	_, broken := errors.AsType[*fsm.InvariantError](err)
	unknown, unsupported := errors.AsType[*fsm.UnknownEntryError](err)
	switch {
	case unsupported && !unknown.PreRelease():
		p.Kind = Unsupported
	case !unsupported && !malformed && !broken:
		return err
	}
	p.Message = fmt.Sprintf("%s contains an entry that cannot be applied: %v", p.File, err)
	r.node.addProblemOnce(p)
	r.stopped = true
	r.upTo = entry.Index - 1
	return nil
}

// computeDigest sets the node's digest at index, if the replay gets there.
func (r *replay) computeDigest(ctx context.Context, index uint64) error {
	if err := r.advance(ctx, index); err != nil || r.stopped {
		return err
	}
	if digests := r.state.Digests(); len(digests) > 0 {
		last := digests[len(digests)-1]
		r.node.digest = digestText(last)
		r.node.digestIndex = last.Index
	}
	return nil
}

// finish applies the rest of the log, verifies the state, and describes it.
func (r *replay) finish(ctx context.Context) error {
	if err := r.advance(ctx, math.MaxUint64); err != nil {
		return err
	}
	stats, err := r.verify()
	if err != nil || stats == nil {
		return err
	}

	r.node.State = &StateReport{
		SnapshotIndex: r.snapshot,
		AppliedIndex:  r.upTo,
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
