package fsm

import (
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file applies one log entry. That is a pure function of the previous state, the entry and its log
// position: no clock, randomness, map order or logging, and no I/O except state reads.
//
// The write buffer calls [applyEntry] for each log entry. There are three levels:
//
//   - applyEntry handles the entry, and returns its [effects] for the caller to store.
//   - A [batchState] collects those effects while the entry's mutations are applied in order.
//   - A [step] applies one mutation to the record of its key; see apply.go.
//
// The rules for sessions are in session_apply.go. All that matters here is that a lease can leave its session, for
// example by an eviction. The session stores a "row" for each such detachment, to tell its holder. Once the holder has
// acknowledged the rows, later entries delete ("trim") them.

// priorState is read-only access to the state before an entry. [writeBuffer] implements it.
type priorState interface {
	// record returns the stored record of key, or nil if it was never granted.
	record(key string) (*stored, error)
	// countKeys returns the number of records whose key has prefix.
	countKeys(prefix string) int
	// session returns the session with that ID, or the zero session.
	session(id lease.SessionID) (session, error)
	// sessionEnd returns the expiry of a session that a record names, or 0 for ID 0.
	sessionEnd(id lease.SessionID) (lease.Instant, error)
	// dueSessions returns the unexpired sessions that expire when the clock advances to now.
	dueSessions(now lease.Instant) []lease.SessionID
	// countSessions returns the number of unexpired sessions of identity.
	countSessions(identity string) int
	// backlog returns the number of unacknowledged detachments in the sessions of identity.
	backlog(identity string) int64
	// nextUntrimmed returns the lowest session ID, above the given one, that has rows to trim, or 0 if there is none.
	nextUntrimmed(after lease.SessionID) lease.SessionID
}

// Opened is the response to an opening entry, the first of a leader's term.
type Opened struct {
	// Term is the term of the entry in the log.
	Term uint64
	// Now is the cluster clock, from which the leader continues.
	Now lease.Instant
}

// effects is the result of applying one entry.
type effects struct {
	// meta is the cluster-wide state, such as the clock and the settings, after the entry. Its sum of hashes and its
	// counts of operations are not updated yet: [writeBuffer.applyEffects] derives them from changes.
	meta meta
	// wall is the proposer's wall time in nanoseconds; 0 if there are no changes.
	wall uint64
	// changes are the granted operations, in order.
	changes []change
	// sessions are the changed sessions after the entry. An expired one that nothing references is removed.
	sessions []session
	// detached are the rows of the new detachments.
	detached []row
	// expired are the sessions that have leases and expire with this entry.
	expired []lease.SessionID
	// response is returned to the proposer.
	response any
}

// change is the effect of one operation on a record. before is nil for a new key, and after is nil for a
// retired one. If a lease is attached, its expiry here is already extended to that of its session.
type change struct {
	op            lease.Op
	position      query.OpPosition
	before, after *stored
	retired       *operation // set only for a retire
	inSession     bool       // after is attached to an unexpired session
}

func (c change) key() string {
	if c.after == nil {
		return c.before.record.Key
	}
	return c.after.record.Key
}

// applyEntry returns the effects of e on the state that consists of prior and m. The caller has already set the
// index and the term of m to those of e. On a read error or an [*InvariantError], the entry has no effects.
func applyEntry(prior priorState, m meta, e entry) (effects, error) {
	switch e.kind {
	case kindOpening:
		return applyOpening(m, e.opening), nil
	case kindChanges:
		return applySettings(m, e.changes)
	default:
		return applyStamped(prior, m, e)
	}
}

// applyOpening applies the first entry of a leader's term. Only the cluster's very first opening changes the
// state: it sets the settings and starts the cluster clock.
func applyOpening(m meta, opening Opening) effects {
	if !m.opened {
		m.opened = true
		m.settings = opening.Settings
		m.baseEpoch = opening.EpochFloor
		if opening.AwaitRestore {
			m.restore.id = awaitedRestore
		}
		m.now = lease.Instant(wallNanos(opening.Wall))
	}
	return effects{meta: m, response: Opened{Term: m.term, Now: m.now}}
}

// applySettings changes the cluster settings. An invalid change is rejected in the response.
func applySettings(m meta, changes map[string]uint64) (effects, error) {
	if !m.opened {
		return effects{}, &InvariantError{Problem: "settings change before the first opening entry"}
	}
	changed, err := m.settings.With(changes)
	if err != nil {
		return effects{meta: m, response: err}, nil
	}
	m.settings = changed
	return effects{meta: m, response: changed}, nil
}

// applyStamped applies an entry that carries the leader's clock: a batch of mutations, or a step of a
// restore. It first advances the cluster clock, and expires the sessions that are due.
func applyStamped(prior priorState, m meta, e entry) (effects, error) {
	// A leader can read its clock, lose an election, and log the entry after winning a later one. The cluster
	// clock pauses between leaders, so the old reading is not valid in the new term.
	if e.stamp.Term != m.term {
		return effects{meta: m, response: &TermError{Entry: e.stamp.Term, Log: m.term}}, nil
	}
	if !m.opened {
		return effects{}, &InvariantError{Problem: "batch before the first opening entry"}
	}

	m.now = max(m.now, e.stamp.Reading)
	b := newBatchState(prior, m, e)
	// Each mutation can add one detachment. Trimming more than that ensures that the rows do not pile up.
	if err := b.trimDetachments(trimmedPerEntry + uint64(len(e.mutations))); err != nil {
		return effects{}, err
	}

	err := b.expireSessions()
	if err != nil {
		return effects{}, err
	}
	if e.kind == kindRestore {
		b.response, err = b.restore(e.restore)
		return b.effects, err
	}

	outcomes := make([]lease.Outcome, len(e.mutations))
	for i, mutation := range e.mutations {
		outcomes[i], err = b.mutate(mutation, uint32(i))
		if err != nil {
			return effects{}, err
		}
	}
	b.response = outcomes
	return b.effects, nil
}

// batchState is the state while a batch is applied: later mutations see the changes of earlier
// ones.
type batchState struct {
	effects
	prior  priorState
	counts prefixCounts // the number of keys under each prefix, for quotas
	// The maps are never iterated, because their order would differ between nodes.
	changedRecords map[string]*stored      // records changed by this batch, nil for removed ones
	sessionAt      map[lease.SessionID]int // the position of each changed session in effects.sessions
	sessionDelta   map[string]int          // by identity: the sessions that were opened, less those that expired
	backlogDelta   map[string]int64        // by identity: the change in unacknowledged detachments
}

func newBatchState(prior priorState, m meta, e entry) *batchState {
	return &batchState{
		effects:        effects{meta: m, wall: wallNanos(e.stamp.Wall), changes: make([]change, 0, len(e.mutations))},
		prior:          prior,
		changedRecords: make(map[string]*stored, len(e.mutations)),
		sessionAt:      map[lease.SessionID]int{},
		sessionDelta:   map[string]int{},
		backlogDelta:   map[string]int64{},
	}
}

// mutate applies m. A rejection is an outcome; an error must stop the node.
func (b *batchState) mutate(m lease.Mutation, ordinal uint32) (lease.Outcome, error) {
	if err := m.Validate(); err != nil {
		return lease.Outcome{Err: err}, nil
	}
	switch m.Op {
	case lease.OpOpenSession:
		return b.openSession(m)
	case lease.OpRenewSession:
		return b.renewSession(m)
	}

	current, err := b.record(m.Key)
	if err != nil {
		return lease.Outcome{}, err
	}

	s := step{batch: b, mutation: m, ordinal: ordinal, before: current, record: lease.Record{Key: m.Key}}
	if current != nil {
		s.record = current.record
	}

	switch m.Op {
	case lease.OpEvict:
		return s.evict()
	case lease.OpRetire:
		return s.retire()
	case lease.OpAcquire:
		return s.acquire()
	case lease.OpRenew:
		return s.renew()
	case lease.OpRelease:
		return s.release()
	case lease.OpDetach:
		return s.detachOnly()
	default:
		return s.forget()
	}
}

// record returns the current record of key, or nil. Renewing a session does not rewrite its leases, so the
// expiry of an attached lease is extended here to that of its session.
func (b *batchState) record(key string) (*stored, error) {
	s, ok := b.changedRecords[key]
	if !ok {
		var err error
		s, err = b.prior.record(key)
		if err != nil {
			return nil, err
		}
	}
	if s == nil || s.record.Session == 0 {
		return s, nil
	}

	until, err := b.sessionEnd(s.record.Session)
	extended := *s
	extended.record.LeaseUntil = max(s.record.LeaseUntil, until)
	return &extended, err
}
