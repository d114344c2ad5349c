package sim

import (
	"slices"

	"github.com/leasenode/leasenode/lease"
)

// sessionModel checks the outcomes of the committed log against the rules of sessions. It shares no
// code with the state machine, and extends each attached lease eagerly.
//
// The rules are that a renewal of a session extends all its attached leases, that an expired session never
// resumes, and that each lease that leaves a session (a "detachment") is reported to the holder.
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

func (m *sessionModel) apply(outcomes []lease.Outcome) {
	for _, o := range outcomes {
		switch {
		case o.Err != nil:
		case o.Session == nil:
			m.changed(o.Result)
		case o.Session.Session.ID > m.last:
			m.opened(*o.Session)
		default:
			m.renewed(*o.Session)
		}
	}
}

// opened applies the opening of a session, which must respect its identity's quota.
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
		m.cluster.expect(overQuota, live <= quota, "%+v is one of %d sessions with a quota of %d", r.Session, live, quota)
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
	m.cluster.expect(wrongSession, r.Now < before.Session.Until, "%+v was resumed or reused at %d", before.Session, r.Now)
	m.cluster.expect(wrongSession, r.Session == want && r.Remaining <= want.TTL, "got %+v, want %+v", r, want)

	// The result must report the first of the detachments that the holder has not acknowledged yet.
	all := m.detached[id]
	total := uint64(len(all))
	m.cluster.expect(wrongSession, before.Acknowledged <= r.Acknowledged && r.Acknowledged <= r.Detachments,
		"%+v follows %+v", r, before)
	if total > 0 || r.Detachments > 0 {
		pending := all[min(r.Acknowledged, total):]
		page := pending[:min(len(pending), max(1, len(r.Detached)))]
		m.cluster.expect(silentDetach, r.Detachments == total && slices.Equal(r.Detached, page),
			"%+v does not report %q", r, pending)
	}
	m.results[id] = r
}

// changed applies the result of a mutation of a key.
func (m *sessionModel) changed(result lease.Result) {
	r, now := result.Record, result.Now
	before := m.attached[r.Key]
	m.attached[r.Key] = r

	// A lease can join only a live session of its own owner, and then lasts at least as long.
	if r.Session == 0 {
		delete(m.attached, r.Key)
	} else if s := m.results[r.Session].Session; r.Session != before.Session {
		m.cluster.expect(wrongSession, s.Owner == r.Owner && now < s.Until && s.Until <= r.LeaseUntil,
			"%+v was attached to %+v at %d", r, s, now)
	}

	// Record a detachment, which a later renewal of the session must report.
	if before.Session != 0 && (r.Session != before.Session || r.Evicted) {
		m.detached[before.Session] = append(m.detached[before.Session], r.Key)
	}

	// A lease that is attached and live must keep its epoch and expiry, unless it is released or evicted.
	sameEpoch := r.Epoch == before.Epoch
	onlyDetached := r.Session == 0 && !r.Evicted && r.ForgottenAtEpoch == before.ForgottenAtEpoch
	mayBeRelease := sameEpoch && onlyDetached
	if before.ExpiredAt(now) || mayBeRelease {
		return
	}
	evictedImmediately := r.Evicted && r.LeaseUntil == now
	kept := sameEpoch && (r.LeaseUntil >= before.LeaseUntil || evictedImmediately)
	m.cluster.expect(wrongSession, kept, "%+v became %+v at %d", before, r, now)
}
