package fsm

import (
	"cmp"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file has the FSM's queries about sessions.
//
// A session is stored as several sorted "rows". The key of a row begins with its kind (1 byte) and the session's ID:
//
//	rowLive 7             session 7 itself, while it is unexpired
//	rowAttachment 7 "a"   the lease of key "a" is attached to the session
//	rowDetachment 7 3     the third lease that has left the session; the value is the key of that lease
//
// When a lease leaves its session ("is detached"), the session no longer extends it, and the holder must learn of that.
// So the response to each renewal reports the detachments, until the holder acknowledges them by number.

// lookUpSessions calls read with a consistent view of the sessions, as of the last applied entry.
func (f *FSM) lookUpSessions(read func(lookup) error) error { return f.lookUp(nil, read) }

// Detached returns the detached keys to report in the response to a session's renewal, as many as fit. If the renewal
// shows 9 detachments, of which 7 are acknowledged, it returns the keys of numbers 8 and 9.
//
// The state may have changed since the renewal. If number 8 has been deleted meanwhile, Detached returns nothing,
// because the result must have no gaps. Errors: [ErrClosed], [*CorruptStateError].
func (f *FSM) Detached(renewal lease.SessionResult) (keys []string, err error) {
	err = f.lookUpSessions(func(l lookup) error {
		bytes := 0
		unacknowledged := detachmentRange{after: renewal.Acknowledged, last: renewal.Detachments}
		for r := range l.detachments(renewal.Session.ID, unacknowledged) {
			bytes += len(r.value)
			if bytes > protocol.MaxDetachedBytes || len(keys) == f.limits.DetachedKeys {
				break
			}
			keys = append(keys, string(r.value))
		}
		return nil
	})
	return keys, err
}

// Unacknowledged returns how many detachments of a session would remain if its holder acknowledged those up to
// the given number. It changes nothing, and returns 0 if the FSM cannot be read.
func (f *FSM) Unacknowledged(id lease.SessionID, acknowledged uint64) (n uint64) {
	_ = f.lookUpSessions(func(l lookup) error {
		s, err := l.session(id)
		s.detachments.acknowledge(acknowledged) // s is a copy
		n = uint64(s.detachments.backlog())
		return err
	})
	return n
}

// attached returns up to limit keys that are attached to a session, in order, starting at from.
func (f *FSM) attached(id lease.SessionID, from string, limit int) (keys []string, err error) {
	err = f.lookUpSessions(func(l lookup) error {
		start := rowKey(rowAttachment, id, from)
		for r := range l.rows(sessionsBucket, sameSessionFrom(start)) {
			keys = append(keys, r.key[rowPrefixBytes:]) // without the kind and the session's ID
			if len(keys) == limit {
				break
			}
		}
		return nil
	})
	return keys, err
}

// NextAttached returns the first key not below from that is attached to a session, or false if there is
// none. It costs one seek, and writes nothing. Errors: [ErrClosed], [*CorruptStateError].
func (f *FSM) NextAttached(session lease.SessionID, from string) (key string, ok bool, err error) {
	keys, err := f.attached(session, from, 1)
	if err != nil || len(keys) == 0 {
		return "", false, err
	}
	return keys[0], true, nil
}

// Sessions returns a page of the sessions that are unexpired as of the last applied entry. It does not
// validate req, and ignores its consistency. Errors: [ErrClosed], [*CorruptStateError].
func (f *FSM) Sessions(req lease.SessionsRequest) (page lease.SessionsPage, err error) {
	size := cmp.Or(req.PageSize, lease.DefaultPageSize)
	err = f.lookUpSessions(func(l lookup) error {
		page.Now = l.meta.now
		for r := range l.rows(sessionsBucket, liveSessionsAfter(req.After)) {
			if len(page.Sessions) == size {
				page.Next = page.Sessions[size-1].ID
				break
			}
			s, err := decodeSession(r)
			if err != nil {
				return err
			}
			page.Sessions = append(page.Sessions, s.Session)
		}
		return nil
	})
	return page, err
}

// liveSessionsAfter selects the rows of the unexpired sessions whose ID is above id.
func liveSessionsAfter(id lease.SessionID) rowRange {
	const kindBytes = 1
	start := keyAfter(rowKey(rowLive, id, ""))
	return rowRange{prefix: start[:kindBytes], start: start}
}

// LiveSessions returns the number of unexpired sessions as of the last applied entry. It is cheap.
func (f *FSM) LiveSessions() int { return int(f.applied.latest().sessions) }

// Session returns a session that is unexpired as of the last applied entry. It reports false if there
// is none, or if the FSM cannot be read. It costs one lookup.
func (f *FSM) Session(id lease.SessionID) (s lease.Session, ok bool) {
	err := f.lookUpSessions(func(l lookup) error {
		found, err := l.session(id)
		s = found.Session
		ok = !found.expiredAt(l.meta.now)
		return err
	})
	return s, ok && err == nil
}
