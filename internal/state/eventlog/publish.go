package eventlog

import (
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// publisher makes the events of one Raft log entry visible to watchers. Call add for each event, and then finish.
//
// It collects the events, and then moves them into the [Log]'s two rings, the buffers from which watchers read. One
// ring has the class renewals, and the other all remaining events, the class lifecycle. A small entry is published as a
// whole, and a large one in parts.
type publisher struct {
	log   *Log
	entry AppliedEntry
	order uint32 // counts the entry's events so far

	// pending has the events that are not published yet, by class.
	pending       *[2]groupBuilder
	pendingEvents int
	pendingBytes  int
}

// add adds an event with the record c.After. It publishes the pending events if they reach a size limit.
func (p *publisher) add(kind lease.EventKind, c RecordChange) {
	class := lifecycle
	if kind == lease.Renewed {
		class = renewals
	}
	p.order++
	p.pendingEvents++
	p.pendingBytes += p.pending[class].add(kind, p.order, c)
	if p.pendingEvents >= p.log.limits.GroupEvents || p.pendingBytes >= p.log.limits.GroupBytes {
		p.publishPart()
	}
}

// publishPart publishes the pending events of a large entry, before the entry is complete.
func (p *publisher) publishPart() {
	p.log.mu.Lock()
	defer p.log.mu.Unlock()
	p.publishLocked()
}

// finish publishes the remaining events, and marks the entry as complete by moving the log's head to it. It does both
// under one lock, so that no watcher reads a small entry in two parts. held is the number of unexpired leases after the
// entry.
func (p *publisher) finish(held int) {
	l := p.log
	l.mu.Lock()
	defer l.mu.Unlock()
	p.publishLocked()
	l.moveHeadLocked(query.Head{Index: p.entry.Index, Now: p.entry.Now}, held)
}

// publishLocked moves the pending events into the rings, and wakes the watchers of their keys.
func (p *publisher) publishLocked() {
	if p.pendingEvents == 0 {
		return
	}
	l := p.log
	// No earlier event has matched a watcher that is still waiting. So when it is woken, it can skip to just before the
	// pending events.
	beforePending := position{p.entry.Index, p.order - uint32(p.pendingEvents)}
	for class := range p.pending {
		g := p.pending[class].take(p.entry)
		if g == nil {
			continue
		}
		l.rings[class].add(g)
		for i := range g.events {
			l.subscriptions.wake(class, g.events[i].keyText(g), beforePending)
		}
	}

	l.published = position{p.entry.Index, p.order}
	l.subscriptions.wakeMidEntry() // the watchers that have read a part of this entry, and wait for the rest
	p.pendingEvents = 0
	p.pendingBytes = 0
}
