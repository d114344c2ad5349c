package peer

import (
	"fmt"
	"maps"

	"github.com/leasenode/leasenode/internal/base/atomicfile"
)

// A data directory that was restored from a copy has forgotten votes and acknowledged entries. Only the
// other members can notice. Each directory therefore has a history: its starts (see [Lineage]), and
// within a start its progress, the applied index. A node reports only what it has stored, and members
// remember the latest report. A directory whose history lacks that report has gone back in time.

// maxResumed is the number of recent starts whose initial progress is retained.
const maxResumed = 100

// RolledBackError means that a member has proved this node's data directory to be an outdated copy.
// It is stored in the directory, which cannot be started again.
type RolledBackError struct {
	ID string `json:"id"`
	// Witness is the name of the member, Evidence what it has seen.
	Witness  string `json:"witness"`
	Evidence string `json:"evidence"`
}

func (e *RolledBackError) Error() string {
	return fmt.Sprintf("the data directory of node %q was rolled back, as detected by member %q: %s. It could reissue epochs and cannot be used again. "+
		"If a quorum of the members is intact, start this node with an empty directory and run \"leasenode member replace %s\". "+
		"Otherwise restore a backup into a new cluster (leasenode backup restore); see docs/operations/disaster-recovery.md", e.ID, e.Witness, e.Evidence, e.ID)
}

// rollbackEvidence explains why the history in h contradicts seen, or returns "" if it does not.
func (h Handshake) rollbackEvidence(seen LastStart) string {
	later := h.StartCount - seen.StartCount // starts since the one that was seen
	switch {
	case h.StartCount < seen.StartCount:
		return fmt.Sprintf("a later start was seen (start %d, this is start %d), so the node runs on an older copy", seen.StartCount, h.StartCount)
	case later == 0 && h.ProcessNonce != seen.ProcessNonce, h.Lineage.contradicts(h.StartCount, seen):
		return fmt.Sprintf("its start %d was seen on another copy of its data directory", seen.StartCount)
	case later == 0 || len(h.Resumed) == 0:
		return ""
	}
	// Progress never decreases, so the oldest value that is kept is an upper bound for earlier ones.
	kept := uint64(len(h.Resumed))
	if resumed := h.Resumed[kept-min(later, kept)]; resumed < seen.Progress {
		return fmt.Sprintf("it had reached log index %d, and was then started on a copy from index %d", seen.Progress, resumed)
	}
	return ""
}

// RollbackEvidence explains why the directory's history contradicts what a member has seen of it, or
// returns "" if it does not.
func (i *Identity) RollbackEvidence(seen LastStart) string {
	own := i.handshake()
	// Only the directory's owner can check this: a peer may be looking at a delayed handshake.
	if seen.ProcessNonce == own.ProcessNonce && seen.Progress > own.Progress {
		return fmt.Sprintf("it had reached log index %d, and this copy is from index %d", seen.Progress, own.Progress)
	}
	return own.rollbackEvidence(seen)
}

// checkRollback permanently stops this node if h, from an authenticated member, proves a rollback.
func (p *Port) checkRollback(h Handshake) error {
	identity := p.cfg.Identity
	seen, known := h.LastStarts[identity.ServerID()]
	evidence := identity.RollbackEvidence(seen)
	if !known || evidence == "" {
		return nil
	}
	rollback := &RolledBackError{ID: identity.ID, Witness: h.ID, Evidence: evidence}
	// Stop voting before the write, which may be slow. The mark keeps peers from reconnecting.
	identity.mu.Lock()
	identity.RolledBack, identity.unsaved = rollback, true
	identity.mu.Unlock()
	p.closeConnections(func(string) bool { return true })
	if err := identity.checkpoint(0); err != nil {
		p.cfg.Logger.Error("cannot mark the data directory as rolled back; do not start it again", "error", err)
	}
	p.expel(rollback)
	return rollback
}

// handshake returns the part of a handshake that comes from the identity.
func (i *Identity) handshake() Handshake {
	i.mu.Lock()
	defer i.mu.Unlock()
	return Handshake{
		ID: i.ID, Incarnation: i.Incarnation, StartCount: i.StartCount, ProcessNonce: i.ProcessNonce, Lineage: i.Lineage,
		Progress: i.Progress, Resumed: i.Resumed, LastStarts: maps.Clone(i.LastStarts), Vouchers: i.Vouchers,
	}
}

func (i *Identity) progress() uint64 {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.Progress
}

// noteProgress records the progress of member id for the next checkpoint. It reports false if the start
// is not the known one.
func (i *Identity) noteProgress(id string, s LastStart) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	known, ok := i.LastStarts[id]
	if !ok || known.ProcessNonce != s.ProcessNonce {
		return false
	}
	if s.Progress > known.Progress {
		i.LastStarts[id], i.unsaved = s, true
	}
	return true
}

// checkpoint stores the progress of this node and of the members, if any has changed. Readers do not
// wait for the disk, and see this node's progress only once it is durable.
func (i *Identity) checkpoint(applied uint64) error {
	i.writing.Lock()
	defer i.writing.Unlock()
	i.mu.Lock()
	stored, progress := i.Progress, max(i.Progress, applied)
	if !i.unsaved && progress == stored {
		i.mu.Unlock()
		return nil
	}
	i.Progress = progress
	raw, err := i.encode()
	i.Progress, i.unsaved = stored, false
	i.mu.Unlock()
	if err == nil {
		err = atomicfile.Write(i.path, raw, 0o600)
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	if err != nil {
		i.unsaved = true
		return err
	}
	i.Progress = progress
	return nil
}
