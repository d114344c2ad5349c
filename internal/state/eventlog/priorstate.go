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
	// replaced has the prior record of each key that was changed from entry up to the log index caughtUpTo.
	replaced   map[string]lease.Record
	caughtUpTo uint64
}

// records returns the prior records of keys. It catches up with the current state, even if there are no keys.
func (s *priorState) records(keys []string) ([]lease.Record, error) {
	records, index, err := s.current.Records(keys)
	if err != nil {
		return nil, err
	}
	if err := s.catchUp(index); err != nil {
		return nil, err
	}
	for i, key := range keys {
		if r, ok := s.replaced[key]; ok {
			records[i] = r
		}
	}
	return records, nil
}

// catchUp extends s.replaced to the entries up to index.
func (s *priorState) catchUp(index uint64) error {
	queued, ok := s.queue.entriesUpTo(index)
	if !ok || index < s.entry.Index { // entries were dropped, or an older snapshot has replaced the state
		return errInvalidated
	}

	if s.replaced == nil { // most entries never need it
		s.replaced = map[string]lease.Record{}
		s.noteReplaced(s.entry)
		s.caughtUpTo = s.entry.Index
	}
	for _, e := range queued {
		if e.Index > s.caughtUpTo && e.Index <= index {
			s.noteReplaced(e)
		}
	}
	s.caughtUpTo = max(s.caughtUpTo, index)
	return nil
}

// noteReplaced saves the records that e has replaced. If several entries change a key, the oldest record stays.
func (s *priorState) noteReplaced(e AppliedEntry) {
	for i := range e.Changes {
		c := &e.Changes[i]
		if _, known := s.replaced[c.After.Key]; !known && c.Before != nil {
			s.replaced[c.After.Key] = *c.Before
		}
	}
}

// visitAttached calls visit, at least once, with the prior record of each lease that was in one of the sessions.
func (s *priorState) visitAttached(sessions []lease.SessionID, pageSize int, visit func(lease.Record)) error {
	wanted := map[lease.SessionID]bool{}
	for _, id := range sessions {
		wanted[id] = true
		if err := s.visitStillAttached(id, pageSize, visit); err != nil {
			return err
		}
	}

	// Add the leases that have left their session since.
	for _, r := range s.replaced {
		if wanted[r.Session] {
			visit(r)
		}
	}
	return nil
}

// visitStillAttached visits the leases that the session has in the current state. It catches up after each page,
// including an empty one, so that every lease that it misses is in s.replaced.
func (s *priorState) visitStillAttached(id lease.SessionID, pageSize int, visit func(lease.Record)) error {
	after := ""
	for {
		keys, err := s.current.Attached(id, after, pageSize)
		if err != nil {
			return err
		}
		records, err := s.records(keys)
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
