package eventlog

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// processor turns the queued log entries into events. It runs on one goroutine.
type processor struct {
	log   *Log
	state State
	queue *queue

	// expiries orders the leases by expiry. An entry lists the records that it has changed, but not the leases that
	// expire because it advances the cluster clock.
	expiries *expiryIndex
	// syncedIndex is the index of the state that the last resync read.
	syncedIndex uint64
	builders    [2]groupBuilder // buffers for renewals and for other events, reused for each entry
}

// processLoop processes entries until ctx is done or the state cannot be read.
func (p *processor) processLoop(ctx context.Context) {
	for {
		select {
		case <-p.queue.ready:
		case <-ctx.Done():
			return
		}
		if err := p.drain(ctx); err != nil {
			p.queue.close()
			p.log.fail(fmt.Errorf("generate watch events: %w", err))
			return
		}
	}
}

// drain works until the queue is empty.
func (p *processor) drain(ctx context.Context) error {
	for ctx.Err() == nil {
		var err error
		e, result := p.queue.pop()
		switch result {
		case queueEmpty, queueClosed:
			return nil
		case queueInvalidated:
			err = p.resync()
		case popped:
			err = p.process(e)
		}

		if errors.Is(err, errInvalidated) {
			p.queue.invalidate() // the next round then calls resync
		} else if err != nil {
			return err
		}
	}
	return nil
}

// resync starts over from the current state, after the queue has overflowed or the state was replaced.
func (p *processor) resync() error {
	// Accept entries again before reading the state, so that none falls between the two.
	p.queue.revalidate()
	p.expiries = newExpiryIndex()
	p.builders = [2]groupBuilder{}
	index, now, err := p.state.Leases(p.expiries.add)
	if err != nil {
		return err
	}
	p.syncedIndex = index
	p.log.restartAt(query.Head{Index: index, Now: now}, p.expiries.held)
	return nil
}

// process publishes the events of e: first the expiries, then the changes.
func (p *processor) process(e AppliedEntry) error {
	if e.Index <= p.syncedIndex { // the last resync has covered it
		return nil
	}
	events := publisher{log: p.log, entry: e, pending: &p.builders}
	if err := p.expireLeases(e, &events); err != nil {
		return err
	}
	for i := range e.Changes {
		c := &e.Changes[i]
		p.expiries.update(*c, e.Now)
		if c.Op != lease.OpDetach { // merely leaving a session is not an event
			events.add(lease.EventKindOf(c.Op), *c)
		}
	}
	events.finish(p.expiries.held)
	return nil
}

// expireLeases adds an event for each lease that expires with e.
func (p *processor) expireLeases(e AppliedEntry, events *publisher) error {
	// The state machine may be ahead of e. An event must show the record that expired, so read it as it was before e.
	prior := priorState{current: p.state, queue: p.queue, entry: e}
	pageSize := p.log.limits.GroupEvents

	// A lease cannot expire while its session lasts, so p.expiries does not schedule it until the session expires. The
	// loop below then finds most of those leases due at once. One that was also renewed individually can be due later.
	err := prior.visitAttached(e.ExpiredSessions, pageSize, func(r lease.Record) { p.expiries.schedule(&r) })
	if err != nil {
		return err
	}

	for {
		keys := p.expiries.popExpired(e.Now, pageSize)
		if len(keys) == 0 {
			return nil
		}
		records, err := prior.records(keys)
		if err != nil {
			return err
		}
		for i := range records {
			events.add(lease.Expired, RecordChange{After: &records[i]})
		}
	}
}
