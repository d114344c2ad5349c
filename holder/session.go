package holder

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// session is the holder's side of a [lease.Session]. Attached leases read its end, so a renewal
// visits them only after a detachment, a rejection or a missed deadline. It is safe for concurrent
// use.
type session struct {
	holder *Holder
	id     lease.SessionID
	// until is the result of end. Invariant: it includes a result only after every lease that the
	// result reports as detached has stopped reading it.
	until atomic.Int64
	// processed counts the detachments that have been applied to the leases.
	processed atomic.Uint64
	// fenced is set if an attached lease may be waiting to resume.
	fenced atomic.Bool
	// checked is the latest end whose deadline the holder's loop has handled. Only the loop uses it.
	checked time.Duration

	// applying serializes the handling of results. It is locked before the mutex of a lease.
	applying sync.Mutex

	mu       sync.Mutex // locked after the mutex of a lease
	renewals progress
	// givenUp has the leases that were released locally and may still be attached.
	givenUp map[*Lease]struct{}
}

// openSession makes a new session current. If it fails, leases are renewed standalone.
func (h *Holder) openSession() {
	if h.session.Load() != nil || !h.opening.TryLock() {
		return
	}
	defer h.opening.Unlock()
	ctx, cancel := h.withRequestTimeout(h.lifetime)
	defer cancel()
	t, began := h.newAttemptObserver(nil), h.clock.Monotonic()
	result, err := h.store.OpenSession(ctx, lease.OpenSessionRequest{Owner: h.config.Owner, TTL: h.timing.ttl, Clock: h.clock, OnAttempt: t.onAttempt})
	t.finished(err)
	if err != nil {
		h.logFailure(&h.openRejections, "cannot open a session; renewing leases individually", err)
		return
	}
	s := &session{holder: h, id: result.Session.ID, givenUp: map[*Lease]struct{}{}}
	s.until.Store(int64(s.ackOf(callTimes{began, h.clock.Monotonic()}, result).end()))
	h.session.CompareAndSwap(nil, s)
	h.wakeBy(s.deadline())
}

// end returns the earliest time at which the session can expire. It never decreases.
func (s *session) end() time.Duration { return time.Duration(s.until.Load()) }

func (s *session) deadline() time.Duration { return s.holder.timing.deadline(s.end()) }

func (s *session) ackOf(call callTimes, result lease.SessionResult) renewalAck {
	return s.holder.ackOf(call, lease.Result{SentAt: result.SentAt, Remaining: result.Remaining})
}

func (s *session) progress() progress {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.renewals
}

// visit calls f, under the lease's mutex, for each of leases that is or may be attached to s.
func (s *session) visit(leases []*Lease, f func(*Lease)) {
	for _, l := range leases {
		l.mu.Lock()
		if l.session == s {
			f(l)
		}
		l.mu.Unlock()
	}
}

// checkDeadline checks the attached leases if the deadline of s has passed at now.
func (s *session) checkDeadline(now time.Duration) {
	if end := s.end(); end > s.checked && now >= s.holder.timing.deadline(end) {
		s.checked = end
		s.visit(s.holder.liveLeases(), func(l *Lease) { l.checkDeadlineLocked(now) })
	}
}

// nextCheck returns when checkDeadline has work.
func (s *session) nextCheck() time.Duration {
	if s.end() == s.checked {
		return never
	}
	return s.deadline()
}

// renew sends one renewal, without waiting for earlier ones, and schedules the next.
func (s *session) renew() {
	h := s.holder
	ctx, cancel := h.withRequestTimeout(h.lifetime)
	defer cancel()
	t, began := h.newAttemptObserver(nil), h.clock.Monotonic()
	number, givenUp := s.startRenewal(began)
	req := lease.RenewSessionRequest{Session: s.id, Owner: h.config.Owner, Acknowledged: s.processed.Load(), Clock: h.clock, OnAttempt: t.onAttempt}
	var carried []*Lease
	for _, l := range givenUp {
		if l.releasable(began) {
			carried, req.Releases = append(carried, l), append(req.Releases, l.releaseRequest())
		}
	}
	result, err := h.store.RenewSession(ctx, req)
	t.finished(err)
	call := callTimes{began, h.clock.Monotonic()}
	h.recorder.observeRenewal(call.returned - began)
	if err == nil && result.Session.ID != s.id {
		err = fmt.Errorf("response is for another session: %w", lease.ErrOutcomeUnknown)
	}
	switch {
	case err == nil:
		s.noteReleased(carried...)
		s.renewed(number, call, result)
		if len(givenUp) == lease.MaxBatchRelease && len(carried) > 0 { // there may be more
			h.renewSessionBy(s, call.returned)
		}
	case lease.CodeOf(err) == lease.CodeSessionLost:
		s.lost()
	case h.lifetime.Err() == nil:
		s.failed(number, err)
	}
}

// startRenewal numbers a renewal and schedules the next in case this one is slow. It returns as
// many of the given-up leases as fit in a request.
func (s *session) startRenewal(now time.Duration) (number uint64, givenUp []*Lease) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for l := range s.givenUp {
		if givenUp = append(givenUp, l); len(givenUp) == lease.MaxBatchRelease {
			break
		}
	}
	s.holder.renewSessionBy(s, now+s.holder.timing.overlap(1))
	return s.renewals.start(), givenUp
}

// renewed handles a successful renewal.
func (s *session) renewed(number uint64, call callTimes, result lease.SessionResult) {
	h, ack := s.holder, s.ackOf(call, result)
	s.applying.Lock()
	defer s.applying.Unlock()
	if h.session.Load() != s {
		return
	}
	if call.returned >= s.deadline() { // report the gap in ownership before the new end hides it
		s.visit(h.liveLeases(), func(l *Lease) { l.checkAtLocked(call.returned) })
	}
	if keys, ok := result.DetachedSince(s.processed.Load()); ok && result.Acknowledged+uint64(len(result.Detached)) == result.Detachments {
		s.detach(h.leasesOf(keys))
	} else {
		s.detach(h.liveLeases())
	}
	s.processed.Store(max(s.processed.Load(), result.Detachments))
	s.until.Store(int64(max(s.end(), ack.end())))
	h.wakeBy(s.deadline())
	h.counts.renewed.Add(1)

	s.mu.Lock()
	if s.renewals.succeed(number) {
		h.renewSessionBy(s, ack.sent+h.timing.maxInterval())
	}
	s.mu.Unlock()
	if s.fenced.Swap(false) {
		s.visit(h.liveLeases(), (*Lease).resumeLocked)
	}
}

// failed handles a renewal that failed with err. The session may still be valid.
func (s *session) failed(number uint64, err error) {
	h := s.holder
	s.mu.Lock()
	before := s.renewals.rejection
	if s.renewals.fail(number, err) {
		h.renewSessionBy(s, h.timing.retryAt(s.end(), h.clock.Monotonic(), 1))
	}
	rejected := before == nil && s.renewals.rejection != nil
	s.mu.Unlock()
	if rejected && s.fenced.Load() {
		s.visit(h.liveLeases(), (*Lease).changedLocked) // ends AwaitHeld
	}
	h.counts.failed.Add(1)
	h.logFailure(&h.rejections, "renewals failed; retrying", err, "session", s.id)
}

// lost replaces s. The next session is first renewed in the next round, which paces repeated losses.
func (s *session) lost() {
	h := s.holder
	h.renewSessionBy(s, never)
	if h.session.CompareAndSwap(s, nil) {
		h.log.Info("session lost; renewing its leases individually", "session", s.id)
		h.wg.Go(h.openSession)
		s.detach(h.liveLeases())
	}
}

// detach stops extending leases and renews them now, which attaches each again or tells why it is
// lost.
func (s *session) detach(leases []*Lease) {
	sortByKey(leases)
	s.visit(leases, (*Lease).detachLocked)
	s.holder.renewBy(s.holder.clock.Monotonic(), leases...)
}

// giveUp makes the renewals of s release l, until a release is confirmed.
func (s *session) giveUp(l *Lease) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.givenUp[l] = struct{}{}
}

// noteReleased records that s no longer keeps leases.
func (s *session) noteReleased(leases ...*Lease) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range leases {
		delete(s.givenUp, l)
	}
}

// attachLocked handles the success of r, after which the store has the lease in session id.
func (l *Lease) attachLocked(r renewal, id lease.SessionID) {
	if id != 0 && id == r.session && r.number > l.detachedAt && l.automaticLocked() {
		l.attached = true
		l.scheduleLocked()
	}
}

// detachLocked keeps the time that the session has proved so far, and takes no more from it until a
// later renewal attaches the lease. One in flight may have been applied before the detachment.
func (l *Lease) detachLocked() {
	l.detachedAt = l.renewals.started
	if !l.attached {
		return
	}
	l.end, l.renewals.rejection = l.expiryLocked(), l.progressLocked().rejection
	l.attached = false
	l.scheduleLocked()
	h := l.holder
	h.renewBy(l.end-h.timing.ttl+h.timing.maxInterval(), l) // it may have missed the latest round
	if l.fence == nil {
		l.watchDeadlineLocked()
	}
}

// releasable reports whether the session may release l, which was given up. Until the deadline, it
// must not overtake the calls that were queued before the release.
func (l *Lease) releasable(now time.Duration) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.releaseSent || !l.requests.busy || now >= l.deadlineLocked()
}
