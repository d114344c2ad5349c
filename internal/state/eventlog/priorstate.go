package eventlog

import (
	"errors"

	"github.com/leasenode/leasenode/lease"
)

// The event log turns applied Raft entries into events for watchers. The state machine hands it the entries through
// a queue, and does not wait for it. So when the event log reports an expired lease, the state may already have a
// newer record for that key. This file reconstructs the older record.

// errInvalidated means that the queue lacks entries, so the event log must resynchronize with the state.
var errInvalidated = errors.New("the queue is invalidated")

// priorState reads records as they were just before one log entry. It reads the current record, and undoes any later
// change with the help of the queued entries, whose changes include the replaced record (Before). For example:
//
//  1. A's lease expires with entry 10.
//  2. B acquires the key in entry 12, so the state names B.
//  3. The event log processes entry 10. It finds A's record in the Before of entry 12, which is still queued.
type priorState struct {
	current State
	queue   *queue
	entry   AppliedEntry
	undo    *undoLog // created by catchUp, because most entries never need it
}

// undoLog covers the entries from [priorState.entry] to lastIndex.
type undoLog struct {
	replaced  map[string]lease.Record // for each key that those entries have changed, its record before them
	lastIndex uint64
}

func newUndoLog(first AppliedEntry) *undoLog {
	u := &undoLog{replaced: map[string]lease.Record{}, lastIndex: first.Index}
	u.add(first)
	return u
}

// advanceTo makes u cover the entries up to index, which it takes from queued.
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

// records returns the prior records of keys. As a side effect, it brings s.undo up to date, even if keys is empty.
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

// visitAttached calls visit with the prior record of each lease that was in one of the sessions. It may visit a lease
// more than once.
//
// Such a lease is either still in its session, where the state's index lists it, or has left the session since.
// Leaving changes its record, so it is then in s.undo.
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

	// Add the leases that have left. The loop above has created s.undo, and brought it up to date.
	for _, r := range s.undo.replaced {
		if wanted[r.Session] {
			visit(r)
		}
	}
	return nil
}

// visitStillAttached visits the leases that the session has in the current state.
//
// The state keeps changing meanwhile, so a lease can leave the session just before its page is read. To let the caller
// find that lease in s.undo, the loop updates s.undo after each page, even an empty one.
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
