package faulty

import (
	"context"
	"errors"
	"math"
	"sync"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// One in changeEvery changes is lost or duplicated.
const changeEvery = 12

// otherEvents serves watches from a copy of the event log that omits or duplicates some changes.
type otherEvents struct {
	api.State
	times   int // how often an affected change appears in the copy: 0 or 2
	changes int // the number of changes so far; only copyFrom uses it

	mu  sync.Mutex
	log *eventlog.Log
}

func newEvents(times int) func(honest) (api.Consensus, api.State) {
	return func(h honest) (api.Consensus, api.State) {
		return h.Consensus, &otherEvents{State: h.state, times: times}
	}
}

// EventLog returns the wrong event log, which is closed with the real one.
func (o *otherEvents) EventLog() api.EventLog {
	right := o.State.EventLog()
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.log != nil {
		return o.log
	}
	all := query.KeyFilter{Renewals: true}
	watcher, err := right.Watch(all, 0)
	if gone, isGone := errors.AsType[*query.GoneError](err); isGone {
		watcher, err = right.Watch(all, gone.Oldest)
	}
	if err != nil {
		return nil
	}
	records := &lastRecords{latest: map[string]lease.Record{}, due: map[lease.SessionID][]string{}}
	o.log = eventlog.Open(records, eventlog.Limits{})
	go o.copyFrom(right, watcher, records) // until the real log is closed
	return o.log
}

// copyFrom fills the wrong event log. It copies entries without events too, since a watch
// begins only when its log has reached the leader's index.
func (o *otherEvents) copyFrom(right api.EventLog, from query.Watcher, records *lastRecords) {
	to := o.log
	defer to.Close()
	defer from.Close()
	for {
		batch, err := from.NextWithin(math.MaxInt)
		if err != nil {
			return
		}

		entries := o.entriesOf(batch.Events, records)
		behind := len(entries) == 0 || entries[len(entries)-1].Index < batch.Index
		if behind && !batch.More {
			entries = append(entries, eventlog.AppliedEntry{Index: batch.Index, Now: batch.Now})
		}
		records.at(entries[len(entries)-1].Index)
		to.Add(entries)

		if len(batch.Events) == 0 {
			if err := right.Await(context.Background(), batch.Index+1); err != nil {
				return
			}
		}
	}
}

// entriesOf turns events back into log entries, with some changes omitted or duplicated. It
// applies the changes to records too.
func (o *otherEvents) entriesOf(events []lease.Event, records *lastRecords) []eventlog.AppliedEntry {
	var entries []eventlog.AppliedEntry
	for _, e := range events {
		if n := len(entries); n == 0 || entries[n-1].Index != e.Index {
			entries = append(entries, eventlog.AppliedEntry{Index: e.Index, Now: e.At})
		}
		last := &entries[len(entries)-1]
		if e.Kind == lease.Expired { // the copy generates its own expiry events
			if e.Record.Session != 0 {
				last.ExpiredSessions = append(last.ExpiredSessions, e.Record.Session)
				records.addEvent(e)
			}
			continue
		}

		times := 1
		o.changes++
		if o.changes%changeEvery == 0 {
			times = o.times
		}
		for range times {
			last.Changes = append(last.Changes, eventlog.RecordChange{
				Op:        opOf(e.Kind),
				Before:    new(records.of(e.Record.Key)),
				After:     &e.Record,
				InSession: e.Record.Session != 0,
			})
			records.addEvent(e)
		}
	}
	return entries
}

func opOf(kind lease.EventKind) lease.Op {
	for _, op := range []lease.Op{lease.OpAcquire, lease.OpRenew, lease.OpRelease} {
		if lease.EventKindOf(op) == kind {
			return op
		}
	}
	return lease.OpForget
}

// lastRecords are the records that the changes in the wrong event log lead to. It is safe
// for concurrent use.
type lastRecords struct {
	mu     sync.Mutex
	latest map[string]lease.Record
	index  uint64
	due    map[lease.SessionID][]string // expired keys that Attached has not returned yet
}

var _ eventlog.State = (*lastRecords)(nil)

// Leases implements [eventlog.State]: there are none to begin with.
func (r *lastRecords) Leases(func(eventlog.RecordChange)) (index uint64, now lease.Instant, err error) {
	return 0, 0, nil
}

// Records implements [eventlog.State].
func (r *lastRecords) Records(keys []string) ([]lease.Record, uint64, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	records := make([]lease.Record, len(keys))
	for i, key := range keys {
		records[i] = r.latest[key]
	}
	return records, r.index, nil
}

// Attached implements [eventlog.State]. Events do not show the renewals of a session, so it returns only
// the keys that the real log has expired.
func (r *lastRecords) Attached(session lease.SessionID, _ string, limit int) ([]string, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	keys := r.due[session]
	n := min(limit, len(keys))
	r.due[session] = keys[n:]
	return keys[:n], nil
}

func (r *lastRecords) of(key string) lease.Record {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.latest[key]
}

func (r *lastRecords) addEvent(e lease.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.latest[e.Record.Key] = e.Record
	if e.Kind == lease.Expired {
		r.due[e.Record.Session] = append(r.due[e.Record.Session], e.Record.Key)
	}
}

func (r *lastRecords) at(index uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.index = index
}
