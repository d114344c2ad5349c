package eventlog

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// processor turns applied log entries into events for watchers. The state machine adds each entry to a queue, without
// waiting, and the processor takes the entries from there on its own goroutine.
//
// An entry lists the records that it has changed, and each change becomes an event. But an entry also advances the
// cluster clock, and the leases that expire as a result are not listed. The processor finds those itself, by keeping
// all leases in the order of their expiry.
type processor struct {
	log   *Log
	state State
	queue *queue

	expiries    *expiryIndex    // the unexpired leases, ordered by expiry
	syncedIndex uint64          // the log index of the state that the last resync read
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

// drain processes entries until the queue is empty. If the queue is "invalidated", it has dropped entries, and the
// processor must start over with resync.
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

		if errors.Is(err, errInvalidated) { // process needed later entries, which the queue has dropped
			p.queue.invalidate() // the next round then calls resync
		} else if err != nil {
			return err
		}
	}
	return nil
}

// resync rebuilds p.expiries from the current state, and restarts the event log there. That is necessary after the
// queue has overflowed, or a snapshot has replaced the state.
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
		if c.Op != protocol.OpDetach { // merely leaving a session is not an event
			events.add(protocol.EventKindOf(c.Op), *c)
		}
	}
	events.finish(p.expiries.held)
	return nil
}

// expireLeases adds an event for each lease that expires with e.
func (p *processor) expireLeases(e AppliedEntry, events *publisher) error {
	// The state machine may be ahead of e, and have granted an expired key again. An event must show the record that
	// expired, so prior reads the records as they were before e.
	prior := priorState{current: p.state, queue: p.queue, entry: e}
	pageSize := p.log.limits.GroupEvents

	// A lease cannot expire while it is attached to a live session, so it is not in p.expiries. Add the leases of the
	// sessions that expire with e. Most are due immediately, but a lease that had its own renewal can last longer.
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
