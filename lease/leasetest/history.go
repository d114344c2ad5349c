package leasetest

import (
	"slices"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// History retention of a [Memory]. Per key, it retains the latest grants with their releases and
// forgets, and the latest renewals of those grants. The global history retains the latest 10,000
// operations.
const (
	RetainedGrants   = 16
	RetainedRenewals = 8
	maxLogged        = 10_000
)

// logged is an entry in the history of a [Memory], with the fields that callers must not see.
type logged struct {
	lease.HistoryEntry
	number    uint64 // counts the entries of all keys, from 1; page tokens refer to it
	requestID string // of an acquire, to recognize its retries
}

// keyHistory is the history of one key, in order. Its methods never change it in place.
type keyHistory []logged

// with appends e and applies the retention limits. Dropping a grant drops all entries of its epoch.
func (t keyHistory) with(e logged) keyHistory {
	t = append(slices.Clone(t), e)
	if t.count(lease.OpRenew) > RetainedRenewals {
		oldest := slices.IndexFunc(t, func(e logged) bool { return e.Op == lease.OpRenew })
		t = slices.Delete(t, oldest, oldest+1)
	}
	if t.count(lease.OpAcquire) > RetainedGrants {
		oldest := t[0].Epoch
		t = slices.DeleteFunc(t, func(e logged) bool { return e.Epoch == oldest })
	}
	return t
}

func (t keyHistory) count(op lease.Op) int {
	n := 0
	for _, e := range t {
		if e.Op == op {
			n++
		}
	}
	return n
}

// isKnownRequest reports whether this request created a grant in the history.
func (t keyHistory) isKnownRequest(owner, requestID string) bool {
	return requestID != "" && slices.ContainsFunc(t, func(e logged) bool {
		return e.Op == lease.OpAcquire && e.Owner == owner && e.requestID == requestID
	})
}

// logLocked adds a successful mutation to m.log, the history of all keys, and returns the entry for the key's own
// history. after is the record that the mutation has produced.
func (m *Memory) logLocked(s entryTime, after lease.Record, mutation protocol.Mutation) logged {
	m.historyCount++
	e := logged{
		number:    m.historyCount,
		requestID: mutation.RequestID,
		Index:     m.index,
		Op:        mutation.Op,
		Key:       mutation.Key,
		Owner:     mutation.Owner,
		Epoch:     after.Epoch,
		Session:   after.Session,
		At:        s.now,
		Wall:      s.wall,
	}
	m.log = append(m.log, e)
	if len(m.log) > maxLogged {
		m.log = m.log[len(m.log)-maxLogged:]
	}
	return e
}
