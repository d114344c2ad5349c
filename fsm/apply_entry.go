package fsm

import (
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file applies one log entry. That is a pure function of the previous state, the entry and its log
// position: no clock, randomness, map order or logging, and no I/O except state reads.

// priorState is read-only access to the state before an entry.
type priorState struct {
	records  priorRecords
	sessions priorSessions
}

// priorRecords reads the records as they were before an entry.
type priorRecords interface {
	// record returns the stored record of key, or nil if it was never granted.
	record(key string) (*stored, error)
	// countKeys returns the number of records whose key has prefix.
	countKeys(prefix string) int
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
	// changes has the changes to records, in order.
	changes  []change
	sessions sessionEffects
	// response is returned to the proposer.
	response any
}

// change is the effect of one operation on a record. If a lease is attached, its expiry here is already extended to
// that of its session.
type change struct {
	op        lease.Op
	position  query.OpPosition
	before    *stored    // nil if the operation creates the record
	after     *stored    // nil if the operation is a retire, which deletes the record
	retired   *operation // the details of a retire, else nil
	inSession bool       // after is attached to an unexpired session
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
	case kindSettings:
		return applySettings(m, e.settings)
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
	if err := b.maintainSessions(len(e.mutations)); err != nil {
		return effects{}, err
	}

	var response any
	var err error
	if e.kind == kindRestore {
		response, err = b.restore(e.restore)
	} else {
		response, err = b.mutateAll(e.mutations)
	}
	if err != nil {
		return effects{}, err
	}
	return effects{
		meta:     b.meta,
		wall:     b.wall,
		changes:  b.changes,
		sessions: b.sessions.effects,
		response: response,
	}, nil
}
