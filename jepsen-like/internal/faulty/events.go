package faulty

import (
	"context"
	"errors"
	"math"
	"sync"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file implements the bugs that lose or repeat the events of a watch, a request that reports each change
// of some keys.
//
// A node serves watches from its event log, which receives the applied log entries and turns them into
// events. The bug puts a second event log behind the real one. A goroutine watches the real log, turns its
// events back into entries, omits or duplicates some changes, and feeds the result to the copy. Clients watch
// the copy.

// One in changeEvery changes is lost or duplicated.
const changeEvery = 12

// faultyEvents serves watches from a copy of the event log that omits or duplicates some changes.
type faultyEvents struct {
	api.State
	affectedTimes int // how often an affected change appears in the copy: omitted or duplicated
	changeCount   int // only the goroutine of copyFrom uses it

	mu  sync.Mutex
	log *eventlog.Log // the copy; nil until the first call of EventLog
}

// newEvents returns the bug in which an affected change appears that many times.
func newEvents(times int) func(honest) (api.Consensus, api.State) {
	return func(h honest) (api.Consensus, api.State) {
		return h.Consensus, &faultyEvents{State: h.state, affectedTimes: times}
	}
}

// EventLog returns the copy, and starts it at the first call. It returns nil if the real log cannot be
// watched.
func (o *faultyEvents) EventLog() api.EventLog {
	realLog := o.State.EventLog()
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.log != nil {
		return o.log
	}

	watcher, err := watchFromOldest(realLog)
	if err != nil {
		return nil
	}
	records := &copiedRecords{latest: map[string]lease.Record{}, expired: map[lease.SessionID][]string{}}
	o.log = eventlog.Open(records, eventlog.Limits{})
	go o.copyFrom(realLog, watcher, records) // until the real log is closed
	return o.log
}

// watchFromOldest watches all events that log still has, and all later ones.
func watchFromOldest(log api.EventLog) (query.Watcher, error) {
	all := query.KeyFilter{Renewals: true}
	watcher, err := log.Watch(all, 0)
	if gone, isGone := errors.AsType[*query.GoneError](err); isGone {
		return log.Watch(all, gone.Oldest)
	}
	return watcher, err
}

// copyFrom fills the copy with what watcher reads in realLog, and closes the copy when realLog is closed.
func (o *faultyEvents) copyFrom(realLog api.EventLog, watcher query.Watcher, records *copiedRecords) {
	copyLog := o.log
	defer copyLog.Close()
	defer watcher.Close()
	for {
		batch, err := watcher.NextWithin(math.MaxInt) // no size limit
		if err != nil {
			return
		}

		entries := o.entriesOf(batch.Events, records)

		// Many log entries cause no event, so the real log can be at a later index than its last event. A
		// client's watch begins only when the copy has reached the leader's index, so advance the copy with
		// an empty entry.
		behind := len(entries) == 0 || entries[len(entries)-1].Index < batch.Index
		if behind && !batch.More {
			entries = append(entries, eventlog.AppliedEntry{Index: batch.Index, Now: batch.Now})
		}
		records.setIndex(entries[len(entries)-1].Index)
		copyLog.Add(entries)

		if len(batch.Events) == 0 { // caught up, so wait for the next entry
			if err := realLog.Await(context.Background(), batch.Index+1); err != nil {
				return
			}
		}
	}
}

// entriesOf turns events back into log entries, with some changes omitted or duplicated. It
// applies the changes to records too.
func (o *faultyEvents) entriesOf(events []lease.Event, records *copiedRecords) []eventlog.AppliedEntry {
	var entries []eventlog.AppliedEntry
	for _, e := range events {
		// Consecutive events with the same index belong to one entry.
		if n := len(entries); n == 0 || entries[n-1].Index != e.Index {
			entries = append(entries, eventlog.AppliedEntry{Index: e.Index, Now: e.At})
		}
		entry := &entries[len(entries)-1]

		if e.Kind == lease.Expired {
			addExpiry(entry, e, records)
			continue
		}
		for range o.timesOfNextChange() {
			addChange(entry, e, records)
		}
	}
	return entries
}

// timesOfNextChange counts a change, and returns how often it appears in the copy.
func (o *faultyEvents) timesOfNextChange() int {
	o.changeCount++
	if o.changeCount%changeEvery == 0 {
		return o.affectedTimes
	}
	return 1
}

// addChange adds the change that has caused e to entry and to records.
func addChange(entry *eventlog.AppliedEntry, e lease.Event, records *copiedRecords) {
	entry.Changes = append(entry.Changes, eventlog.RecordChange{
		Op:        opOf(e.Kind),
		Before:    new(records.get(e.Record.Key)),
		After:     &e.Record,
		InSession: e.Record.Session != 0,
	})
	records.addEvent(e)
}

// addExpiry makes the copy report the expiry e. For a standalone lease, the copy works that out from the time. For a
// lease in a session it cannot, because renewals of sessions cause no events. So entry has to name the session.
func addExpiry(entry *eventlog.AppliedEntry, e lease.Event, records *copiedRecords) {
	if e.Record.Session != 0 {
		entry.ExpiredSessions = append(entry.ExpiredSessions, e.Record.Session)
		records.addEvent(e)
	}
}

// opOf returns the operation that causes an event of that kind. All other kinds are treated as OpForget.
func opOf(kind lease.EventKind) lease.Op {
	for _, op := range []lease.Op{lease.OpAcquire, lease.OpRenew, lease.OpRelease} {
		if protocol.EventKindOf(op) == kind {
			return op
		}
	}
	return lease.OpForget
}

// copiedRecords stands in for the state machine, in which an event log looks up records. It has the records
// that result from the changes in the copy. It is safe for concurrent use.
type copiedRecords struct {
	mu      sync.Mutex
	latest  map[string]lease.Record      // by key
	index   uint64                       // of the last entry in the copy
	expired map[lease.SessionID][]string // expired keys that Attached has not returned yet
}

var _ eventlog.State = (*copiedRecords)(nil)

// Leases implements [eventlog.State]: there are none to begin with.
func (r *copiedRecords) Leases(func(eventlog.RecordChange)) (index uint64, now lease.Instant, err error) {
	return 0, 0, nil
}

// Records implements [eventlog.State].
func (r *copiedRecords) Records(keys []string) ([]lease.Record, uint64, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	records := make([]lease.Record, len(keys))
	for i, key := range keys {
		records[i] = r.latest[key]
	}
	return records, r.index, nil
}

// Attached implements [eventlog.State]. The copy calls it for an expired session, to learn which keys expire
// with it. Those are the keys that the real log has reported as expired. Each is returned only once.
func (r *copiedRecords) Attached(session lease.SessionID, _ string, limit int) ([]string, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	keys := r.expired[session]
	n := min(limit, len(keys))
	r.expired[session] = keys[n:]
	return keys[:n], nil
}

func (r *copiedRecords) get(key string) lease.Record {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.latest[key]
}

func (r *copiedRecords) addEvent(e lease.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.latest[e.Record.Key] = e.Record
	if e.Kind == lease.Expired {
		r.expired[e.Record.Session] = append(r.expired[e.Record.Session], e.Record.Key)
	}
}

func (r *copiedRecords) setIndex(index uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.index = index
}
