package eventlog

import (
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file turns one applied log entry into events, on the goroutine of [Log.processLoop]. An entry lists the records
// that it has changed, but not the leases that expire because it advances the cluster clock. Those come from
// l.expiries, an index of the leases by expiry.
//
// Events have two classes: renewals, and all others ("lifecycle"). For each class, a "builder" collects new events. To
// "publish" them is to move them, as one "group", into that class's "ring", the buffer that watchers read. l.tail is
// the last published event, and l.head the last entry whose events are all published.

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
		if c.Op != lease.OpDetach { // merely leaving a session is not an event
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
//
// For example, a lease of owner A expires with entry 10, and B acquires the key in entry 12. When entry 10 is
// processed, the state may already name B. But entry 12 is then in the queue, and its Before has the record of
// A.
type entryProcessor struct {
	log   *Log
	entry AppliedEntry
	order uint32 // of the last event, from 1
	// pendingEvents and pendingBytes measure the events that are in the log's builders, but not yet in its rings.
	pendingEvents int
	pendingBytes  int
	// p.before undoes the changes from this entry up to the log index beforeIndex. For each key that they touch, it has
	// the record from just before this entry: in the example, that of A.
	before      map[string]lease.Record
	beforeIndex uint64
}

// scheduleExpiredSessions adds the leases of the sessions that expire with the entry to the expiry index, which
// omits them while their session lasts. Most expire with this entry too, but a lease that was renewed
// individually can outlast its session.
func (p *entryProcessor) scheduleExpiredSessions() error {
	expired := map[lease.SessionID]bool{}
	for _, id := range p.entry.ExpiredSessions {
		expired[id] = true
		if err := p.scheduleAttached(id); err != nil {
			return err
		}
	}

	// If the state is ahead, some keys may have left the session since it expired, so scheduleAttached has
	// missed them. Their earlier records are in p.before.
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

		// This call is needed even if there are no keys, because it updates p.before for our caller.
		records, err := p.recordsBefore(keys)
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

// add adds an event for c.After. It publishes the pending events once they fill a group.
func (p *entryProcessor) add(kind lease.EventKind, c RecordChange) {
	class := lifecycle
	if kind == lease.Renewed {
		class = renewals
	}
	p.order++
	p.pendingEvents++
	p.pendingBytes += p.log.builders[class].add(kind, p.order, c)
	if p.pendingEvents >= p.log.limits.GroupEvents || p.pendingBytes >= p.log.limits.GroupBytes {
		p.publish()
	}
}

// publish publishes the pending events of a large entry, before the entry is complete.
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

// publishLocked moves the pending events into the rings. It wakes the watchers of their keys. wakePartial() also wakes
// those that have read a part of this entry, and wait for the rest.
func (p *entryProcessor) publishLocked() {
	if p.pendingEvents == 0 {
		return
	}
	l := p.log
	// A waiting watcher has had no matching event so far, so it can resume just before the pending events.
	beforePending := position{p.entry.Index, p.order - uint32(p.pendingEvents)}
	for class := range l.builders {
		g := l.builders[class].take(p.entry)
		if g == nil {
			continue
		}
		l.rings[class].add(g)
		for i := range g.events {
			l.subscriptions.wake(class, g.events[i].keyText(g), beforePending)
		}
	}

	l.tail = position{p.entry.Index, p.order}
	l.subscriptions.wakePartial()
	p.pendingEvents = 0
	p.pendingBytes = 0
}

// recordsBefore returns the records of keys as they were before the entry. It reads them from the state, and
// substitutes those that have changed since. To know which have, it first extends p.before with the queued
// entries up to the state's index.
func (p *entryProcessor) recordsBefore(keys []string) ([]lease.Record, error) {
	if p.before == nil {
		p.before = map[string]lease.Record{}
		p.beforeIndex = p.entry.Index
		p.noteBefore(p.entry)
	}

	records, stateIndex, err := p.log.state.Records(keys)
	if err != nil {
		return nil, err
	}

	queued, ok := p.log.queue.entriesUpTo(stateIndex)
	if !ok || stateIndex < p.entry.Index { // entries were dropped, or an older snapshot has replaced the state
		return nil, errInvalidated
	}

	for _, e := range queued {
		if e.Index > p.beforeIndex && e.Index <= stateIndex {
			p.noteBefore(e)
		}
	}

	p.beforeIndex = max(p.beforeIndex, stateIndex)
	for i, key := range keys {
		if r, changed := p.before[key]; changed {
			records[i] = r
		}
	}
	return records, nil
}

// noteBefore saves in p.before the records that e has replaced. If several entries change a key, the oldest record
// stays.
func (p *entryProcessor) noteBefore(e AppliedEntry) {
	for i := range e.Changes {
		c := &e.Changes[i]
		if _, known := p.before[c.After.Key]; !known && c.Before != nil {
			p.before[c.After.Key] = *c.Before
		}
	}
}
