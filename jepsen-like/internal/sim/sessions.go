package sim

import (
	"slices"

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
	cluster  *Cluster
	last     lease.SessionID                         // the highest so far, so a higher one is a new session
	results  map[lease.SessionID]lease.SessionResult // the latest of each
	attached map[string]lease.Record                 // by key, the leases that have a session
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
func (m *sessionModel) apply(outcomes []lease.Outcome) {
	for _, o := range outcomes {
		switch {
		case o.Err != nil: // a rejected mutation changes nothing
		case o.Session == nil:
			m.changed(o.Result)
		case o.Session.Session.ID > m.last:
			m.opened(*o.Session)
		default:
			m.renewed(*o.Session)
		}
	}
}

// opened applies the opening of a session. The client that opened it, its identity, must not have more live
// sessions than the quota, if there is one.
func (m *sessionModel) opened(r lease.SessionResult) {
	m.last = r.Session.ID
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
	m.cluster.expect(eventWrongSession, r.Now < before.Session.Until, "%+v was resumed or reused at %d",
		before.Session, r.Now)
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
	m.cluster.expect(eventWrongSession, before.Acknowledged <= r.Acknowledged && r.Acknowledged <= r.Detachments,
		"%+v follows %+v", r, before)
	if total > 0 || r.Detachments > 0 {
		pending := all[min(r.Acknowledged, total):]
		pageSize := max(1, len(r.Detached))
		page := pending[:min(len(pending), pageSize)]
		m.cluster.expect(eventSilentDetach, r.Detachments == total && slices.Equal(r.Detached, page),
			"%+v does not report %q", r, pending)
	}
}

// changed applies the result of a mutation of a key.
func (m *sessionModel) changed(result lease.Result) {
	r, now := result.Record, result.Now
	before := m.attached[r.Key] // if the lease was not attached, the zero record, which counts as expired
	m.attached[r.Key] = r

	// A lease can join only a live session of its own owner, and then lasts at least as long.
	if r.Session == 0 {
		delete(m.attached, r.Key)
	} else if s := m.results[r.Session].Session; r.Session != before.Session {
		m.cluster.expect(eventWrongSession, s.Owner == r.Owner && now < s.Until && s.Until <= r.LeaseUntil,
			"%+v was attached to %+v at %d", r, s, now)
	}

	// Record a detachment, which a later renewal of the session must report.
	if before.Session != 0 && (r.Session != before.Session || r.Evicted) {
		m.detached[before.Session] = append(m.detached[before.Session], r.Key)
	}

	// A lease that was attached and live must keep its epoch, and must not be shortened, except by a release
	// or an immediate eviction. The result does not name its operation, so a detachment that is neither an
	// eviction nor a forget is taken for a release.
	sameEpoch := r.Epoch == before.Epoch
	onlyDetached := r.Session == 0 && !r.Evicted && r.ForgottenAtEpoch == before.ForgottenAtEpoch
	mayBeRelease := sameEpoch && onlyDetached
	if before.ExpiredAt(now) || mayBeRelease {
		return
	}
	evictedImmediately := r.Evicted && r.LeaseUntil == now
	kept := sameEpoch && (r.LeaseUntil >= before.LeaseUntil || evictedImmediately)
	m.cluster.expect(eventWrongSession, kept, "%+v became %+v at %d", before, r, now)
}
