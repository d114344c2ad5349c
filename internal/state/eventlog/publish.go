package eventlog

import (
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// publisher adds the events of one log entry to the rings of a [Log], and wakes the watchers. It publishes a small
// entry as a whole, and a large one in parts.
type publisher struct {
	log   *Log
	entry AppliedEntry
	order uint32 // the number of the last event in the entry, from 1

	// pending has the events that are not published yet, by class.
	pending       *[2]groupBuilder
	pendingEvents int
	pendingBytes  int
}

// add adds an event for c.After. It publishes the pending events once they fill a group.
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

// finish publishes the rest and moves the head under one lock, so that no watcher reads a
// short entry in two parts. held is the number of unexpired leases after the entry.
func (p *publisher) finish(held int) {
	l := p.log
	l.mu.Lock()
	defer l.mu.Unlock()
	p.publishLocked()
	l.moveHeadLocked(query.Head{Index: p.entry.Index, Now: p.entry.Now}, held)
}

// publishLocked moves the pending events into the rings. It wakes the watchers of their keys. wakePartial() also wakes
// those that have read a part of this entry, and wait for the rest.
func (p *publisher) publishLocked() {
	if p.pendingEvents == 0 {
		return
	}
	l := p.log
	// A waiting watcher has had no matching event so far, so it can resume just before the pending events.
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
	l.subscriptions.wakePartial()
	p.pendingEvents = 0
	p.pendingBytes = 0
}
