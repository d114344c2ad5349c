package fsm

import "github.com/leasenode/leasenode/lease"

// priorSessions reads the sessions as they were before an entry.
type priorSessions interface {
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

// sessionEffects is what one log entry has done to sessions.
type sessionEffects struct {
	// changed has the final version of each changed session.
	changed []session
	// detached has a row for each lease that has left an unexpired session.
	detached []row
	// expired are the sessions that have leases and expire with this entry.
	expired []lease.SessionID
}

// sessionBatch collects the changes of one log entry to sessions, and shows the sessions with those changes.
type sessionBatch struct {
	prior   priorSessions
	effects sessionEffects
	// The maps are never iterated, because their order would differ between nodes.
	position     map[lease.SessionID]int // in effects.changed
	countDelta   map[string]int          // by identity: the sessions that were opened, less those that expired
	backlogDelta map[string]int64        // by identity: the change in unacknowledged detachments
}

func newSessionBatch(prior priorSessions) sessionBatch {
	return sessionBatch{
		prior:        prior,
		position:     map[lease.SessionID]int{},
		countDelta:   map[string]int{},
		backlogDelta: map[string]int64{},
	}
}

// get returns the session with that ID, or the zero session.
func (b *sessionBatch) get(id lease.SessionID) (session, error) {
	if i, ok := b.position[id]; ok {
		return b.effects.changed[i], nil
	}
	return b.prior.session(id)
}

// expiry returns the expiry of a session that a record names.
func (b *sessionBatch) expiry(id lease.SessionID) (lease.Instant, error) {
	if i, ok := b.position[id]; ok {
		return b.effects.changed[i].Until, nil
	}
	return b.prior.sessionEnd(id)
}

// put adds s to the sessions that this batch has changed, or replaces its earlier version there.
func (b *sessionBatch) put(s session) {
	if i, ok := b.position[s.ID]; ok {
		b.effects.changed[i] = s
		return
	}
	b.position[s.ID] = len(b.effects.changed)
	b.effects.changed = append(b.effects.changed, s)
}

// count returns the number of unexpired sessions of identity.
func (b *sessionBatch) count(identity string) uint64 {
	return uint64(b.prior.countSessions(identity) + b.countDelta[identity])
}

// backlog returns the number of unacknowledged detachments in the sessions of identity.
func (b *sessionBatch) backlog(identity string) int64 {
	return b.prior.backlog(identity) + b.backlogDelta[identity]
}

// add adds a new session.
func (b *sessionBatch) add(s session) {
	b.countDelta[s.Identity]++
	b.put(s)
}

// replace is like put, for a change that can affect the session's detachments.
func (b *sessionBatch) replace(before, after session) {
	b.backlogDelta[after.Identity] += after.detachments.backlog() - before.detachments.backlog()
	b.put(after)
}

// noteExpired records that s expires with this entry.
func (b *sessionBatch) noteExpired(s session) {
	b.countDelta[s.Identity]--
	if s.Leases > 0 {
		b.effects.expired = append(b.effects.expired, s.ID) // so that watchers are notified of its leases
	}
}

// noteDetached records key as the latest detachment of s.
func (b *sessionBatch) noteDetached(s session, key string) {
	b.effects.detached = append(b.effects.detached, row{detachmentKey(s.ID, s.detachments.last), []byte(key)})
}
