package leasetest

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file implements watches for [Memory]. The store numbers its changes as log entries, up to m.index, and
// keeps the events of recent entries in m.events. Older ones are discarded ("compacted"). A watch is a cursor in
// that buffer. With Sync, it sends a listing of all current records at the start, and again if events that it
// needs are compacted.
//
// The store has no timers, so a watch calls m.tickLocked to produce the events of leases that have expired.

var _ lease.Watcher = (*Memory)(nil)

const (
	// progressInterval is how often an idle watch reports its position.
	progressInterval = 4 * time.Second
	// recordsPerUpdate is the page size of a listing.
	recordsPerUpdate = 100
)

// Watch implements [lease.Watcher]. The watch starts when iteration does, and runs on the caller's
// goroutine. Each log entry produces at most one update.
//
// Expiries are reported immediately if the clock is or embeds a [ManualClock], and otherwise within
// 100 ms.
func (m *Memory) Watch(ctx context.Context, req lease.WatchRequest) iter.Seq2[lease.WatchUpdate, error] {
	return func(yield func(lease.WatchUpdate, error) bool) {
		w := memoryWatch{store: m, request: req}
		if err := w.run(ctx, yield); err != nil {
			yield(lease.WatchUpdate{}, err)
		}
	}
}

// memoryWatch is one watch of a [Memory].
type memoryWatch struct {
	store        *Memory
	request      lease.WatchRequest
	needsListing bool      // a listing is next
	cursor       uint64    // the index up to which everything has been delivered
	lastUpdate   time.Time // zero before the first update
}

// run delivers updates. It returns nil only if the caller stops iterating.
func (w *memoryWatch) run(ctx context.Context, yield func(lease.WatchUpdate, error) bool) error {
	if err := w.begin(); err != nil {
		return err
	}
	for {
		if ctx.Err() != nil {
			return w.cancellationError(ctx)
		}
		updates, wake, err := w.next()
		if err != nil {
			return err
		}
		for _, u := range updates {
			if !yield(u, nil) {
				return nil
			}
		}
		if len(updates) == 0 {
			wake.wait(ctx)
		}
	}
}

// begin validates the request, and sets the cursor.
func (w *memoryWatch) begin() error {
	if err := protocol.ValidateWatch(w.request); err != nil {
		return err
	}
	m := w.store
	after := w.request.After

	m.mu.Lock()
	defer m.mu.Unlock()
	m.tickLocked()
	switch {
	case after == (lease.Position{}): // start from now
		w.cursor = m.index
		w.needsListing = w.request.Sync
	case after.ClusterID != m.cluster:
		return &lease.InvalidError{
			Field:   "after",
			Problem: fmt.Sprintf("belongs to cluster %.80q", after.ClusterID),
			Limit:   fmt.Sprintf("a position in cluster %q", m.cluster),
		}
	case after.Index > m.index:
		return &lease.InvalidError{
			Field:   "after",
			Problem: fmt.Sprintf("is index %d, which does not exist yet", after.Index),
			Limit:   fmt.Sprintf("a position from a watch, at most %d now", m.index),
		}
	default:
		w.cursor = after.Index
	}
	return nil
}

// cancellationError returns the error for a watch whose ctx is done. It wraps ctx's error and its cause. If no
// update has been sent, it also wraps ErrUnavailable, as [lease.Watcher] requires.
func (w *memoryWatch) cancellationError(ctx context.Context) error {
	err := context.Cause(ctx)
	if !errors.Is(err, ctx.Err()) {
		err = fmt.Errorf("%w: %w", ctx.Err(), err)
	}
	if w.lastUpdate.IsZero() {
		err = fmt.Errorf("%w: %w", lease.ErrUnavailable, err)
	}
	return err
}

// next returns the pending updates, or the condition to wait for.
func (w *memoryWatch) next() ([]lease.WatchUpdate, wakeup, error) {
	m := w.store
	clockMoved := movedOf(m.clock) // before reading the clock, so that no advance is missed
	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.tickLocked()
	if w.cursor < m.events.compacted {
		if !w.request.Sync {
			return nil, wakeup{}, &lease.CompactedError{
				After:  m.position(w.cursor),
				Oldest: m.position(m.events.compacted),
			}
		}
		w.needsListing = true
	}

	var updates []lease.WatchUpdate
	if w.needsListing {
		updates = m.listingLocked(w.request, now)
		w.needsListing = false
		w.cursor = m.index
	} else {
		u := w.eventsLocked(now)
		if len(u.Events) > 0 || time.Since(w.lastUpdate) >= progressInterval {
			updates = []lease.WatchUpdate{u}
		}
	}

	if len(updates) == 0 {
		untilProgress := progressInterval - time.Since(w.lastUpdate)
		timeout := min(untilProgress, m.pollDelayLocked(clockMoved, now))
		return nil, wakeup{news: m.events.nextEvent(), clockMoved: clockMoved, timeout: timeout}, nil
	}
	w.lastUpdate = time.Now()
	return updates, wakeup{}, nil
}

// eventsLocked advances the cursor to the next entry with matching events, and returns those. If there is none, it
// advances to the end, and returns only the position.
func (w *memoryWatch) eventsLocked(now lease.Instant) lease.WatchUpdate {
	m := w.store
	for _, entry := range m.events.after(w.cursor) {
		w.cursor = entry.index
		if wanted := matchingEvents(w.request, entry.events); len(wanted) > 0 {
			return lease.WatchUpdate{Events: wanted, Position: m.position(entry.index), Now: entry.now}
		}
	}
	w.cursor = m.index
	return lease.WatchUpdate{Position: m.position(w.cursor), Now: now}
}

// matchingEvents returns copies of the events that match req.
func matchingEvents(req lease.WatchRequest, events []lease.Event) (wanted []lease.Event) {
	for _, e := range events {
		if (e.Kind == lease.Renewed && !req.Renewals) || !watches(req, e.Record.Key) {
			continue
		}
		e.Record.Attributes = maps.Clone(e.Record.Attributes)
		if e.Kind == lease.Renewed {
			e.Record.Attributes = nil
		}
		wanted = append(wanted, e)
	}
	return wanted
}

func watches(req lease.WatchRequest, key string) bool {
	if req.Key != "" {
		return key == req.Key
	}
	return strings.HasPrefix(key, req.Prefix)
}

// listingLocked returns a listing of the current state.
func (m *Memory) listingLocked(req lease.WatchRequest, now lease.Instant) []lease.WatchUpdate {
	var records []lease.Record
	for _, key := range slices.Sorted(maps.Keys(m.keys)) {
		r := resultAt(m.keys[key].record, now).Record
		if r.ExpiredAt(now) {
			r.Session = 0 // watchers take a listed record with a session to be held
		}
		if watches(req, key) && (req.Selection == lease.AllRecords || !r.ExpiredAt(now)) {
			records = append(records, r)
		}
	}

	var updates []lease.WatchUpdate
	for part := range slices.Chunk(records, recordsPerUpdate) {
		updates = append(updates, lease.WatchUpdate{Records: part, Now: now})
	}
	updates = append(updates, lease.WatchUpdate{Synced: true, Position: m.position(m.index), Now: now})
	updates[0].Reset = true
	return updates
}

func (m *Memory) position(index uint64) lease.Position {
	return lease.Position{ClusterID: m.cluster, Index: index}
}

// pollDelayLocked returns how long an idle watch may sleep before it looks for expired leases. It need not look if
// there are no leases, or if clockMoved will wake it. Otherwise it sleeps until the next expiry, but for at most
// clockPollInterval, because the store's clock may not run in real time.
func (m *Memory) pollDelayLocked(clockMoved <-chan struct{}, now lease.Instant) time.Duration {
	if clockMoved != nil || len(m.events.expiries) == 0 {
		return progressInterval
	}
	return min(max(m.events.expiries[0].at.Sub(now), time.Millisecond), clockPollInterval)
}

// wakeup is the condition that an idle watch waits for.
type wakeup struct {
	news       <-chan struct{} // closed at the next event
	clockMoved <-chan struct{} // closed when a manual clock advances, or nil
	timeout    time.Duration
}

func (p wakeup) wait(ctx context.Context) {
	timer := time.NewTimer(p.timeout)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-p.news:
	case <-p.clockMoved:
	case <-timer.C:
	}
}
