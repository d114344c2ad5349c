package fsm

import "github.com/leasenode/leasenode/lease"

// While a log entry is applied, its changes to sessions are collected in a [sessionBatch], on top of the stored state.
// Later mutations of the same entry thus see the changes of earlier ones.
//
//   - An "identity" is the authenticated client that has opened a session. Some limits apply to all its sessions
//     together.
//   - A "detachment" is a lease leaving its session, for example by an eviction. It is stored as a row until the holder
//     has acknowledged it, and is then deleted ("trimmed").
//   - The "backlog" is the number of detachments that are not acknowledged yet.

// priorSessions reads the sessions as they were before an entry.
type priorSessions interface {
	// session returns the session with that ID, or the zero session.
	session(id lease.SessionID) (session, error)
	// sessionEnd returns the expiry of the session to which a lease is attached, or 0 for ID 0.
	sessionEnd(id lease.SessionID) (lease.Instant, error)
	// dueSessions returns the unexpired sessions that expire when the clock advances to now.
	dueSessions(now lease.Instant) []lease.SessionID
	// countSessions returns the number of unexpired sessions of identity.
	countSessions(identity string) int
	// backlog returns the number of unacknowledged detachments in the sessions of identity.
	backlog(identity string) int64
	// nextUntrimmed returns the ID of the next session that has acknowledged detachments to delete, or 0 if none has.
	nextUntrimmed(after lease.SessionID) lease.SessionID
}

// sessionEffects is what one log entry has done to sessions.
type sessionEffects struct {
	// changed has the final version of each changed session.
	changed []session
	// detached has the new detachment rows, one for each lease that has left an unexpired session.
	detached []row
	// expired are the sessions that have leases and expire with this entry.
	expired []lease.SessionID
}

// sessionBatch collects the changes of one log entry to sessions, and shows the sessions with those changes.
type sessionBatch struct {
	prior   priorSessions
	effects sessionEffects
	// The maps are never iterated, because their order would differ between nodes.
	position     map[lease.SessionID]int // by session: its index in effects.changed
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

// expiry returns the expiry of the session to which a lease is attached.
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

// replace is like put, and also accounts for the change in the session's backlog.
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

// noteDetached adds the row for the latest detachment of s, in which key has left the session.
func (b *sessionBatch) noteDetached(s session, key string) {
	b.effects.detached = append(b.effects.detached, row{detachmentKey(s.ID, s.detachments.last), []byte(key)})
}
