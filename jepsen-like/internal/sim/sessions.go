package sim

import (
	"slices"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// sessionModel checks the outcome of each committed mutation against the rules of sessions. It shares no code
// with the state machine. The rules are:
//
//   - A renewal of a session extends all its attached leases.
//   - An expired session never resumes.
//   - Each lease that leaves a session (a "detachment") is reported to the holder. A lease leaves when it is
//     released, when an administrator evicts it, or when its key's data is declared erased (a "forget").
//
// A record's Session is 0 if its lease is not attached. cluster.expect records a violation if its condition
// is false.
type sessionModel struct {
	cluster   *Cluster
	highestID lease.SessionID                         // a higher one is a new session
	results   map[lease.SessionID]lease.SessionResult // the latest of each
	attached  map[string]lease.Record                 // by key, the leases that have a session
	// detached has the keys of all detachments of each session, in order.
	detached map[lease.SessionID][]string
}

func newSessionModel(c *Cluster) *sessionModel {
	return &sessionModel{
		cluster:  c,
		results:  map[lease.SessionID]lease.SessionResult{},
		attached: map[string]lease.Record{},
		detached: map[lease.SessionID][]string{},
	}
}

// apply checks the outcomes of one log entry. [model.apply] calls it in log order.
func (m *sessionModel) apply(outcomes []protocol.Outcome) {
	for _, o := range outcomes {
		switch {
		case o.Err != nil: // a rejected mutation changes nothing
		case o.Session == nil:
			m.keyChanged(o.Result)
		case o.Session.Session.ID > m.highestID:
			m.opened(*o.Session)
		default:
			m.renewed(*o.Session)
		}
	}
}

// opened applies the opening of a session. The client that opened it, its identity, must not have more live
// sessions than the quota, if there is one.
func (m *sessionModel) opened(r lease.SessionResult) {
	m.highestID = r.Session.ID
	m.results[r.Session.ID] = r
	var live uint64
	for _, other := range m.results {
		if other.Session.Identity == r.Session.Identity && r.Now < other.Session.Until {
			live++
		}
	}
	if quota := m.cluster.sessionQuota; quota > 0 {
		m.cluster.expect(eventOverQuota, live <= quota, "%+v is one of %d sessions with a quota of %d",
			r.Session, live, quota)
	}
}

// renewed applies the renewal of a session, which extends all its leases.
func (m *sessionModel) renewed(r lease.SessionResult) {
	id := r.Session.ID
	before := m.results[id]
	want := before.Session
	want.Until = r.Now.Add(want.TTL)
	want.Leases = 0
	for key, record := range m.attached {
		if record.Session == id {
			want.Leases++
			record.LeaseUntil = max(record.LeaseUntil, want.Until)
			m.attached[key] = record
		}
	}
	wasLive := r.Now < before.Session.Until
	m.cluster.expect(eventWrongSession, wasLive, "%+v was resumed or reused at %d", before.Session, r.Now)
	m.cluster.expect(eventWrongSession, r.Session == want && r.Remaining <= want.TTL, "got %+v, want %+v", r, want)

	m.checkDetachments(before, r)
	m.results[id] = r
}

// checkDetachments checks what the renewal r tells the holder about detachments. before is the session's
// previous result.
//
// For example, the keys a, b and c have left the session, and the holder has acknowledged one detachment.
// r.Detachments must be 3. The list r.Detached may be incomplete, but not empty, so it is [b] or [b c].
func (m *sessionModel) checkDetachments(before, r lease.SessionResult) {
	all := m.detached[r.Session.ID]
	total := uint64(len(all))
	acknowledgedInRange := before.Acknowledged <= r.Acknowledged && r.Acknowledged <= r.Detachments
	m.cluster.expect(eventWrongSession, acknowledgedInRange, "%+v follows %+v", r, before)
	if total > 0 || r.Detachments > 0 {
		pending := all[min(r.Acknowledged, total):]
		reported := r.Detachments == total && isFirstPage(r.Detached, pending)
		m.cluster.expect(eventSilentDetach, reported, "%+v does not report %q", r, pending)
	}
}

// isFirstPage reports whether all begins with page. A page may be empty only if there is nothing to list.
func isFirstPage(page, all []string) bool {
	if len(page) == 0 {
		return len(all) == 0
	}
	return len(page) <= len(all) && slices.Equal(page, all[:len(page)])
}

// keyChanged applies the result of a mutation of a key.
func (m *sessionModel) keyChanged(result lease.Result) {
	after := result.Record
	before, wasAttached := m.attached[after.Key]
	isAttached := after.Session != 0
	if isAttached {
		m.attached[after.Key] = after
	} else {
		delete(m.attached, after.Key)
	}

	sessionChanged := after.Session != before.Session
	if isAttached && sessionChanged {
		m.checkAttachment(result)
	}
	if !wasAttached {
		return
	}
	isDetachment := sessionChanged || after.Evicted
	if isDetachment { // a later renewal of the session must report this
		m.detached[before.Session] = append(m.detached[before.Session], after.Key)
	}
	if !before.ExpiredAt(result.Now) && !looksLikeRelease(before, result) {
		m.checkNotShortened(before, result)
	}
}

// checkAttachment checks that a lease has joined a live session of its own owner, and lasts at least as long.
func (m *sessionModel) checkAttachment(result lease.Result) {
	r := result.Record
	s := m.results[r.Session].Session
	ownLiveSession := s.Owner == r.Owner && result.Now < s.Until
	lastsAsLong := s.Until <= r.LeaseUntil
	m.cluster.expect(eventWrongSession, ownLiveSession && lastsAsLong, "%+v was attached to %+v at %d", r, s, result.Now)
}

// looksLikeRelease reports whether a lease has left its session by neither an eviction nor a forget. A result does
// not name its operation.
func looksLikeRelease(before lease.Record, result lease.Result) bool {
	after := result.Record
	if after.Evicted || after.ForgottenAtEpoch != before.ForgottenAtEpoch {
		return false
	}
	return after.Epoch == before.Epoch && after.Session == 0
}

// checkNotShortened checks that a live lease keeps its epoch and, unless it is evicted immediately, its time.
func (m *sessionModel) checkNotShortened(before lease.Record, result lease.Result) {
	after := result.Record
	evictedImmediately := after.Evicted && after.LeaseUntil == result.Now
	kept := after.Epoch == before.Epoch && (after.LeaseUntil >= before.LeaseUntil || evictedImmediately)
	m.cluster.expect(eventWrongSession, kept, "%+v became %+v at %d", before, after, result.Now)
}
