package fsm_test

import (
	"maps"
	"slices"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file adds sessions to the [model] of model_test.go: a simple second implementation of the lease rules, against
// which the FSM is compared. w is the model, and an "identity" is the authenticated name of a caller.

// modelSession is a session of the model. Unlike a real one, it is never removed, and its renewal rewrites each of its
// leases.
type modelSession struct {
	lease.Session
	detached     []string // every key that has left the session, in order
	acknowledged int      // how many of those keys the holder has confirmed that it knows of
}

// backlog returns the detached keys that the holder has not acknowledged.
func (s *modelSession) backlog() []string { return s.detached[s.acknowledged:] }

// usable returns the session that m names, if its caller may use it.
func (w *model) usable(m protocol.Mutation) *modelSession {
	for _, s := range w.sessions {
		if s.ID == m.Session && s.Until > w.now && s.Owner == m.Owner && s.Identity == m.Identity {
			return s
		}
	}
	return nil
}

func (w *model) live() (sessions []lease.Session) {
	for _, s := range w.sessions {
		if s.Until > w.now {
			sessions = append(sessions, s.Session)
		}
	}
	return sessions
}

func (w *model) attached(id lease.SessionID) (keys []string) {
	for _, key := range slices.Sorted(maps.Keys(w.keys)) {
		if w.keys[key].Session == id {
			keys = append(keys, key)
		}
	}
	return keys
}

// canOpenSession reports whether m is valid, and both the cluster and m's identity have room for a session.
func (w *model) canOpenSession(m protocol.Mutation) bool {
	own := slices.DeleteFunc(w.live(), func(s lease.Session) bool { return s.Identity != m.Identity })
	withinLimit := len(w.live()) < int(modelSettings.MaxSessions)
	withinQuota := m.SessionQuota == 0 || len(own) < int(m.SessionQuota)
	return m.Validate() == nil && withinLimit && withinQuota
}

// decideSession opens or renews a session. It returns nil for a rejection.
func (w *model) decideSession(m protocol.Mutation) *lease.SessionResult {
	s := w.usable(m)
	if m.Op == protocol.OpOpenSession && w.canOpenSession(m) {
		// Like the epochs of new keys, session IDs start above w.base, so that a restored cluster repeats neither.
		w.lastSession = max(w.lastSession, lease.SessionID(w.base)) + 1
		s = &modelSession{ID: w.lastSession, Owner: m.Owner, Identity: m.Identity, TTL: m.TTL}
		w.sessions = append(w.sessions, s)
	}

	if s == nil {
		return nil
	}
	// Renew the session. This also gives one that was just opened its first expiry.
	s.Until = w.now.Add(s.TTL)
	s.acknowledged = max(s.acknowledged, min(int(m.Acknowledged), len(s.detached)))
	for _, key := range w.attached(s.ID) {
		w.keys[key].LeaseUntil = max(w.keys[key].LeaseUntil, s.Until)
	}

	return &lease.SessionResult{
		Session:      s.Session,
		Now:          w.now,
		Remaining:    s.TTL,
		Detachments:  uint64(len(s.detached)),
		Acknowledged: uint64(s.acknowledged),
	}
}

// hasCapacity reports whether a lease may be attached to s.
//
// The cluster must remember each detached key until the holder acknowledges it. To limit that memory, the backlogs of
// an identity's live sessions share room for MaxKeys keys. A session takes no more leases once its own backlog is as
// large as the room that is left. So a session that never acknowledges leaves room for the others.
//
// For example, MaxKeys is 3. If s has a backlog of 2, the room is 1. So s takes no more leases (2 >= 1), but a session
// with no backlog still does (0 < 1).
func (w *model) hasCapacity(s *modelSession) bool {
	room := int(modelSettings.MaxKeys)
	for _, other := range w.sessions { // including s
		if other.Until > w.now && other.Identity == s.Identity {
			room -= len(other.backlog())
		}
	}
	return len(s.backlog()) < room
}

func (w *model) detach(k *modelKey) {
	for _, s := range w.sessions {
		if s.ID == k.Session {
			s.Leases--
			s.detached = append(s.detached, k.Key)
		}
	}
	k.Session = 0
}

func (w *model) isFree(key string) bool { return !w.held(w.keys[key]) }

// aim helps to generate a log, in which few purely random mutations would succeed. Four times out of five, it rewrites
// m to name a live session, and an existing key at its current epoch. It then always applies m to w, so that the next
// mutation is aimed at the resulting state.
func (w *model) aim(t *rapid.T, m *protocol.Mutation) {
	if rapid.IntRange(0, 4).Draw(t, "aim") < 4 {
		if live := w.live(); len(live) > 0 && m.Session != 0 {
			s := live[int(m.Session)%len(live)]
			m.Session = s.ID
			if rapid.Bool().Draw(t, "as its owner") {
				m.Owner, m.Identity = s.Owner, s.Identity
			}
		}
		keys := slices.Sorted(maps.Keys(w.keys))
		if held := slices.DeleteFunc(slices.Clone(keys), w.isFree); len(held) > 0 && rapid.Bool().Draw(t, "held") {
			keys = held
		}
		needGrant := []lease.Op{lease.OpRenew, lease.OpRelease, lease.OpForget, lease.OpEvict, protocol.OpDetach}
		if slices.Contains(needGrant, m.Op) && len(keys) > 0 {
			m.Key = rapid.SampledFrom(keys).Draw(t, "granted key")
			// A miss is by so much that a narrow or inexact comparison would take it for a hit.
			m.Epoch = w.keys[m.Key].Epoch + rapid.SampledFrom([]uint64{0, 0, 0, 0, 0, 1 << 32, 1}).Draw(t, "miss")
		}
	}

	if m.Op == protocol.OpOpenSession || m.Op == protocol.OpRenewSession {
		w.decideSession(*m)
	} else {
		w.decide(*m)
	}
}

// checkSessions checks that the real FSM m answers all queries about sessions as the model w does.
func checkSessions(t rapid.TB, m *machine, w *model) {
	var listed []lease.Session
	req := lease.SessionsRequest{PageSize: 2}
	for {
		page, err := m.Sessions(req)
		require.NoError(t, err)
		listed = append(listed, page.Sessions...)
		req.After = page.Next
		if page.Next == 0 {
			break
		}
	}

	require.Equal(t, w.live(), listed)
	require.Len(t, listed, m.LiveSessions())
	for _, s := range w.sessions {
		require.Equal(t, w.attached(s.ID), m.attachedKeys(s.ID))
		got, ok := m.Session(s.ID)
		// The FSM must return the model's session while that is live, and must not once it has expired.
		isLive := s.Until > w.now
		require.Equal(t, isLive, ok && got == s.Session)
		if ok {
			// m.page looks up the detached keys that the response to a renewal would list. Given the model's counts,
			// those must be the model's backlog.
			page := m.page(&lease.SessionResult{
				Session:      got,
				Acknowledged: uint64(s.acknowledged),
				Detachments:  uint64(len(s.detached)),
			})
			// The append turns an empty backlog into nil, as in an empty page. require.Equal tells the two apart.
			require.Equal(t, append([]string(nil), s.backlog()...), page)
			require.EqualValues(t, len(page), m.Unacknowledged(s.ID, 0))
		}
	}
}
