package eventlog

import (
	"errors"

	"github.com/leasenode/leasenode/lease"
)

// errInvalidated means that the queue lacks entries, so the log must resynchronize.
var errInvalidated = errors.New("the queue is invalidated")

// priorState reads records as they were just before one log entry.
//
// The state machine does not wait for the event log, so it may have changed a record since. priorState undoes such
// changes with the help of the queued entries, which contain each record as it was before.
//
// For example, a lease of owner A expires with entry 10, and B acquires the key in entry 12. When entry 10 is
// processed, the state may already name B. But entry 12 is then in the queue, and its Before has the record of
// A.
type priorState struct {
	current State
	queue   *queue
	entry   AppliedEntry
	undo    *undoLog // created by catchUp, because most entries never need it
}

// undoLog has the prior record of each key that a run of log entries has changed.
type undoLog struct {
	replaced  map[string]lease.Record
	lastIndex uint64 // where the run ends
}

func newUndoLog(first AppliedEntry) *undoLog {
	u := &undoLog{replaced: map[string]lease.Record{}, lastIndex: first.Index}
	u.add(first)
	return u
}

// advanceTo extends the run to index, with entries from queued.
func (u *undoLog) advanceTo(index uint64, queued []AppliedEntry) {
	for _, e := range queued {
		if e.Index > u.lastIndex && e.Index <= index {
			u.add(e)
		}
	}
	u.lastIndex = max(u.lastIndex, index)
}

// add saves the records that e has replaced. If several entries change a key, the oldest record stays.
func (u *undoLog) add(e AppliedEntry) {
	for i := range e.Changes {
		c := &e.Changes[i]
		if _, known := u.replaced[c.After.Key]; !known && c.Before != nil {
			u.replaced[c.After.Key] = *c.Before
		}
	}
}

// records returns the prior records of keys: it reads the current ones, and undoes the changes from s.entry on. Even
// without keys, it brings s.undo up to date, which visitStillAttached relies on.
func (s *priorState) records(keys []string) ([]lease.Record, error) {
	records, index, err := s.current.Records(keys)
	if err != nil {
		return nil, err
	}
	if err := s.catchUp(index); err != nil {
		return nil, err
	}
	for i, key := range keys {
		if r, ok := s.undo.replaced[key]; ok {
			records[i] = r
		}
	}
	return records, nil
}

// catchUp extends s.undo to the entries up to index.
func (s *priorState) catchUp(index uint64) error {
	queued, ok := s.queue.entriesUpTo(index)
	if !ok || index < s.entry.Index { // entries were dropped, or an older snapshot has replaced the state
		return errInvalidated
	}

	if s.undo == nil {
		s.undo = newUndoLog(s.entry)
	}
	s.undo.advanceTo(index, queued)
	return nil
}

// visitAttached calls visit, at least once, with the prior record of each lease that was in one of the sessions.
func (s *priorState) visitAttached(sessions []lease.SessionID, pageSize int, visit func(lease.Record)) error {
	if len(sessions) == 0 {
		return nil
	}
	wanted := map[lease.SessionID]bool{}
	for _, id := range sessions {
		wanted[id] = true
		if err := s.visitStillAttached(id, pageSize, visit); err != nil {
			return err
		}
	}

	// Add the leases that have left their session since. Leaving is a change, so s.undo has them. The loop above has
	// created s.undo, by calling records at least once.
	for _, r := range s.undo.replaced {
		if wanted[r.Session] {
			visit(r)
		}
	}
	return nil
}

// visitStillAttached visits the leases that the session has in the current state.
//
// A lease can leave the session just before its page is read, and is then missed here. So s.undo is updated after each
// page, even an empty one, and the caller finds the lease there.
func (s *priorState) visitStillAttached(id lease.SessionID, pageSize int, visit func(lease.Record)) error {
	after := ""
	for {
		keys, err := s.current.Attached(id, after, pageSize)
		if err != nil {
			return err
		}
		records, err := s.records(keys) // also updates s.undo
		if err != nil {
			return err
		}
		for _, r := range records {
			visit(r)
		}
		if len(keys) < pageSize {
			return nil
		}
		after = keys[len(keys)-1]
	}
}
