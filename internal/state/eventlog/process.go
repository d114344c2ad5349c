package eventlog

import (
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// process generates the events of e: first the expiries, then the changes.
func (l *Log) process(e AppliedEntry) error {
	p := entryProcessor{log: l, entry: e}
	if err := p.scheduleExpiredSessions(); err != nil {
		return err
	}

	for {
		expired := l.expiries.popExpired(e.Now, l.limits.GroupEvents)
		if len(expired) == 0 {
			break
		}
		records, err := p.recordsBefore(expired)
		if err != nil {
			return err
		}
		for i := range records {
			p.add(lease.Expired, RecordChange{After: &records[i]})
		}
	}

	for i := range e.Changes {
		c := &e.Changes[i]
		l.expiries.update(*c, e.Now)
		if c.Op != lease.OpDetach {
			p.add(lease.EventKindOf(c.Op), *c)
		}
	}
	p.finish()
	return nil
}

// entryProcessor generates the events of one log entry.
//
// The event of an expiry contains the lease's record, which must be read from the state. But the state
// machine does not wait for the event log, so it may have changed that record since. The processor undoes
// such changes with the help of the queued entries, which contain each record as it was before.
type entryProcessor struct {
	log    *Log
	entry  AppliedEntry
	order  uint32 // of the last event, from 1
	events int    // in the log's builders
	bytes  int
	// before has the records as they were before the entry, of all keys that it or a later
	// entry up to beforeIndex has changed.
	before      map[string]lease.Record
	beforeIndex uint64
}

// scheduleExpiredSessions adds the leases of the sessions that expire with the entry to the expiry
// index. Most are due at once, but a lease's own renewal can outlast its session.
func (p *entryProcessor) scheduleExpiredSessions() error {
	expired := map[lease.SessionID]bool{}
	for _, id := range p.entry.ExpiredSessions {
		expired[id] = true
		if err := p.scheduleAttached(id); err != nil {
			return err
		}
	}

	// An expired session gains no keys, but the state lacks those that have left it since.
	for _, r := range p.before {
		if expired[r.Session] {
			p.log.expiries.schedule(&r)
		}
	}
	return nil
}

// scheduleAttached adds the leases that are still attached to a session to the expiry index, page by page.
func (p *entryProcessor) scheduleAttached(id lease.SessionID) error {
	pageSize := p.log.limits.GroupEvents
	after := ""
	for {
		keys, err := p.log.state.Attached(id, after, pageSize)
		if err != nil {
			return err
		}

		records, err := p.recordsBefore(keys) // even without keys, to update p.before
		if err != nil {
			return err
		}

		for i := range records {
			p.log.expiries.schedule(&records[i])
		}

		if len(keys) < pageSize {
			return nil
		}
		after = keys[len(keys)-1]
	}
}

// add adds an event for c.After.
func (p *entryProcessor) add(kind lease.EventKind, c RecordChange) {
	class := lifecycle
	if kind == lease.Renewed {
		class = renewals
	}
	p.order++
	p.events++
	p.bytes += p.log.builders[class].add(kind, p.order, c)
	if p.events >= p.log.limits.GroupEvents || p.bytes >= p.log.limits.GroupBytes {
		p.publish()
	}
}

// publish moves the groups into the rings and wakes their watchers. The entry is not
// complete yet.
func (p *entryProcessor) publish() {
	p.log.mu.Lock()
	defer p.log.mu.Unlock()
	p.publishLocked()
}

// finish publishes the rest and moves the head under one lock, so that no watcher reads a
// short entry in two parts.
func (p *entryProcessor) finish() {
	l := p.log
	l.mu.Lock()
	defer l.mu.Unlock()
	p.publishLocked()
	l.held = l.expiries.held
	l.head = query.Head{Index: p.entry.Index, Now: p.entry.Now}
	l.tail = endOf(p.entry.Index)
	l.subscriptions.wakePartial()
	l.notifyHeadLocked()
}

func (p *entryProcessor) publishLocked() {
	if p.events == 0 {
		return
	}
	l := p.log
	read := position{p.entry.Index, p.order - uint32(p.events)} // just before the events in the builders
	for class := range l.builders {
		g := l.builders[class].take(p.entry)
		if g == nil {
			continue
		}
		l.rings[class].add(g)
		for i := range g.events {
			l.subscriptions.wake(class, g.events[i].keyText(g), read)
		}
	}

	l.tail = position{p.entry.Index, p.order}
	l.subscriptions.wakePartial()
	p.events = 0
	p.bytes = 0
}

// recordsBefore returns the records of keys as they were before the entry. The state may be
// ahead of the entry, by queued entries at most; their changes have the earlier records.
func (p *entryProcessor) recordsBefore(keys []string) ([]lease.Record, error) {
	if p.before == nil {
		p.before = map[string]lease.Record{}
		p.beforeIndex = p.entry.Index
		p.noteBefore(p.entry)
	}

	records, index, err := p.log.state.Records(keys)
	if err != nil {
		return nil, err
	}

	waiting, ok := p.log.queue.entriesUpTo(index)
	if !ok || index < p.entry.Index {
		return nil, errInvalidated
	}

	for _, e := range waiting {
		if e.Index > p.beforeIndex && e.Index <= index {
			p.noteBefore(e)
		}
	}

	p.beforeIndex = max(p.beforeIndex, index)
	for i, key := range keys {
		if r, changed := p.before[key]; changed {
			records[i] = r
		}
	}
	return records, nil
}

// noteBefore adds the keys that e changes to before, unless an earlier entry has.
func (p *entryProcessor) noteBefore(e AppliedEntry) {
	for i := range e.Changes {
		c := &e.Changes[i]
		if _, known := p.before[c.After.Key]; !known && c.Before != nil {
			p.before[c.After.Key] = *c.Before
		}
	}
}
