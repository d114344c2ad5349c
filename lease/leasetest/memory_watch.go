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

	"github.com/leasenode/leasenode/lease"
)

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
	store      *Memory
	request    lease.WatchRequest
	lists      bool      // a listing is next
	at         uint64    // the last delivered index
	lastUpdate time.Time // zero before the first update
}

// run delivers updates. It returns nil only if the caller stops iterating.
func (w *memoryWatch) run(ctx context.Context, yield func(lease.WatchUpdate, error) bool) error {
	if err := w.begin(); err != nil {
		return err
	}
	for {
		if ctx.Err() != nil {
			return w.ended(ctx)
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

func (w *memoryWatch) begin() error {
	if err := w.request.Validate(); err != nil {
		return err
	}
	m := w.store
	after := w.request.After

	m.mu.Lock()
	defer m.mu.Unlock()
	m.tickLocked()
	switch {
	case after == (lease.Position{}):
		w.at = m.index
		w.lists = w.request.Sync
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
		w.at = after.Index
	}
	return nil
}

// ended returns ctx's error and cause, and also ErrUnavailable before the first update.
func (w *memoryWatch) ended(ctx context.Context) error {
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
	moved := movedOf(m.clock) // subscribe before reading the clock
	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.tickLocked()
	if w.at < m.events.compacted {
		if !w.request.Sync {
			return nil, wakeup{}, &lease.CompactedError{After: m.position(w.at), Oldest: m.position(m.events.compacted)}
		}
		w.lists = true
	}

	var updates []lease.WatchUpdate
	if w.lists {
		updates = m.listingLocked(w.request, now)
		w.lists = false
		w.at = m.index
	} else {
		u := w.eventsLocked(now)
		if len(u.Events) > 0 || time.Since(w.lastUpdate) >= progressInterval {
			updates = []lease.WatchUpdate{u}
		}
	}

	if len(updates) == 0 {
		untilProgress := progressInterval - time.Since(w.lastUpdate)
		timeout := min(untilProgress, m.pollDelayLocked(moved, now))
		return nil, wakeup{news: m.events.awaited(), moved: moved, timeout: timeout}, nil
	}
	w.lastUpdate = time.Now()
	return updates, wakeup{}, nil
}

// eventsLocked returns the events of the next matching entry, or else only the position.
func (w *memoryWatch) eventsLocked(now lease.Instant) lease.WatchUpdate {
	m := w.store
	for _, entry := range m.events.after(w.at) {
		w.at = entry.index
		if wanted := wanted(w.request, entry.events); len(wanted) > 0 {
			return lease.WatchUpdate{Events: wanted, Position: m.position(entry.index), Now: entry.now}
		}
	}
	w.at = m.index
	return lease.WatchUpdate{Position: m.position(w.at), Now: now}
}

// wanted returns copies of the events that match req.
func wanted(req lease.WatchRequest, events []lease.Event) (wanted []lease.Event) {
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
			r.Session = 0 // a listed lease with a session is held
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

// pollDelayLocked returns when to poll a clock that does not signal its advances.
func (m *Memory) pollDelayLocked(moved <-chan struct{}, now lease.Instant) time.Duration {
	if moved != nil || len(m.events.expiries) == 0 {
		return progressInterval
	}
	return min(max(m.events.expiries[0].at.Sub(now), time.Millisecond), recheck)
}

// wakeup is the condition that an idle watch waits for.
type wakeup struct {
	news    <-chan struct{} // closed at the next event
	moved   <-chan struct{} // closed when a manual clock advances, or nil
	timeout time.Duration
}

func (p wakeup) wait(ctx context.Context) {
	timer := time.NewTimer(p.timeout)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-p.news:
	case <-p.moved:
	case <-timer.C:
	}
}
