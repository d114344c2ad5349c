package leasetest

import (
	"context"
	"maps"
	"slices"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file implements sessions for [Memory].
//
// A lease that leaves its session, for example by a release, is detached. The holder has to learn of that, so the
// session queues the key, and reports it in every renewal until the holder acknowledges it; see [lease.Session].

// session is the stored state of a session.
type session struct {
	lease.Session
	acknowledged uint64   // how many detachments have been acknowledged and dropped
	detached     []string // the keys of the others, oldest first
}

// acknowledge drops queued keys until the given number of detachments, counted from the session's start, is gone.
func (s *session) acknowledge(detachments uint64) {
	for len(s.detached) > 0 && s.acknowledged < detachments {
		s.acknowledged++
		s.detached = s.detached[1:]
	}
}

// page returns the oldest detached keys that fit in a result.
func (s *session) page() (keys []string) {
	bytes := 0
	for _, key := range s.detached {
		bytes += len(key)
		if bytes > protocol.MaxDetachedBytes || len(keys) == protocol.MaxDetachedKeys {
			break
		}
		keys = append(keys, key)
	}
	return keys
}

func (s *session) renew(now lease.Instant) lease.SessionResult {
	s.Until = now.Add(s.TTL)
	return lease.SessionResult{
		Session:      s.Session,
		Now:          now,
		Remaining:    s.TTL,
		Detachments:  s.acknowledged + uint64(len(s.detached)),
		Acknowledged: s.acknowledged,
		Detached:     s.page(),
	}
}

// sessions is the session table of a [Memory], guarded by its mutex.
type sessions struct {
	last lease.SessionID
	byID map[lease.SessionID]*session
}

// open creates a session. It also deletes those that have expired.
func (t *sessions) open(req lease.OpenSessionRequest, now lease.Instant) lease.SessionResult {
	maps.DeleteFunc(t.byID, func(_ lease.SessionID, s *session) bool { return s.Until <= now })
	t.last++
	s := &session{ID: t.last, Owner: req.Owner, TTL: req.TTL}
	t.byID[s.ID] = s
	return s.renew(now)
}

// live returns the session if it is unexpired and belongs to owner, and otherwise nil.
func (t *sessions) live(id lease.SessionID, owner string, now lease.Instant) *session {
	if s := t.byID[id]; s != nil && s.Owner == owner && now < s.Until {
		return s
	}
	return nil
}

// attach attaches r to the session of a successful renewal, and reports whether that changed r.
func (t *sessions) attach(r *lease.Record, renewal protocol.Mutation, now lease.Instant) bool {
	s := t.live(renewal.Session, renewal.Owner, now)
	if s == nil || r.Session == s.ID {
		return false
	}
	t.detach(r)
	s.Leases++
	r.Session = s.ID
	r.LeaseUntil = max(r.LeaseUntil, s.Until)
	return true
}

// detach removes r from its session, if any.
func (t *sessions) detach(r *lease.Record) {
	if s := t.byID[r.Session]; s != nil {
		s.Leases--
		s.detached = append(s.detached, r.Key)
	}
	r.Session = 0
}

// OpenSession implements [lease.Store]. Sessions have no identity and no quota.
func (m *Memory) OpenSession(ctx context.Context, req lease.OpenSessionRequest) (lease.SessionResult, error) {
	if err := protocol.MutationOf(req).Validate(); err != nil {
		return lease.SessionResult{}, err
	}
	if err := contextError(ctx); err != nil {
		return lease.SessionResult{}, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.sessions.open(req, m.nowLocked()), nil
}

// RenewSession implements [lease.Store]. Unlike in a cluster, its cost grows with the number of
// unexpired leases.
func (m *Memory) RenewSession(ctx context.Context, req lease.RenewSessionRequest) (lease.SessionResult, error) {
	if err := protocol.ValidateRenewSession(req); err != nil {
		return lease.SessionResult{}, err
	}
	if _, err := m.BatchRelease(ctx, req.Releases); err != nil {
		return lease.SessionResult{}, err
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.tickLocked() // also removes the expired leases from m.events.expiries
	s := m.sessions.live(req.Session, req.Owner, now)
	if s == nil {
		return lease.SessionResult{}, &lease.SessionLostError{Session: req.Session}
	}

	s.acknowledge(req.Acknowledged)
	result := s.renew(now)
	// Extend the attached leases. A session has no list of them, so search m.events.expiries, which has the expiry
	// of every unexpired lease, and has to stay sorted.
	for i, e := range m.events.expiries {
		if r := &m.keys[e.key].record; r.Session == s.ID && r.LeaseUntil < s.Until {
			r.LeaseUntil = s.Until
			m.events.expiries[i].at = s.Until
		}
	}
	slices.SortFunc(m.events.expiries, expiry.compare)
	return result, nil
}
