package workload

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// This file records every change of every key, so that the checkers can find missing, repeated or reordered
// events.
//
// A watch is a stream of updates. It begins with a listing of all records, and continues with events. Some
// updates have a position: the log index up to which everything has been delivered. When a watch breaks, the
// next one resumes from the last position.

// WatchSink records watch entries. [history.Recorder] implements it.
type WatchSink interface {
	AddWatched(history.Watched)
}

// WatchEndpoint is a store to watch with the name under which it is recorded.
type WatchEndpoint struct {
	// Node is the node's name, or "" if the watcher chooses.
	Node    string
	Watcher lease.Watcher
}

// WatchOptions configures [StartWatchers].
type WatchOptions struct {
	Seed uint64
	// Any fails over between nodes. Each of Endpoints is pinned to one node.
	Any       lease.Watcher
	Endpoints []WatchEndpoint
	Now       func() time.Duration
	Sink      WatchSink
}

// The watchers: with renewals, without renewals, and one that repeatedly resumes on another node.
const (
	watchesAll   = "w-all"
	watchesQuiet = "w-quiet"
	watchesMoved = "w-moved"
)

// Watchers is a set of running watchers. Create it with [StartWatchers], and call Finish or Stop.
type Watchers struct {
	stop     context.CancelFunc
	restart  context.CancelFunc // restarts every watch
	wg       sync.WaitGroup
	all      []*watcher
	advanced chan struct{} // signaled when a watcher advances
}

// StartWatchers watches the keys until [Watchers.Finish] or [Watchers.Stop].
func StartWatchers(o WatchOptions) *Watchers {
	ctx, stop := context.WithCancel(context.Background())
	untilRestart, restart := context.WithCancel(ctx)
	w := &Watchers{stop: stop, restart: restart, advanced: make(chan struct{}, 1)}
	anywhere := []WatchEndpoint{{Watcher: o.Any}}
	for i, one := range []*watcher{
		{name: watchesAll, renewals: true, endpoints: anywhere},
		{name: watchesQuiet, endpoints: anywhere},
		{name: watchesMoved, renewals: true, endpoints: o.Endpoints, switchesNodes: true},
	} {
		one.WatchOptions = o
		one.advanced = w.advanced
		one.random = rand.New(rand.NewPCG(o.Seed, uint64(i)+watchStream))
		w.all = append(w.all, one)
		w.wg.Go(func() { one.loop(ctx, untilRestart) })
	}
	return w
}

// Finish waits until all watchers reach index or ctx is done, then stops them.
func (w *Watchers) Finish(ctx context.Context, index uint64) {
	defer w.Stop()
	// An idle watch may not report its position for a while, but a new one does so immediately.
	w.restart()
	for !w.reached(index) {
		select {
		case <-w.advanced:
		case <-ctx.Done():
			return
		}
	}
}

// Stop cancels the watchers and waits for them. It is idempotent.
func (w *Watchers) Stop() {
	w.stop()
	w.wg.Wait()
}

func (w *Watchers) reached(index uint64) bool {
	for _, one := range w.all {
		one.mu.Lock()
		last := one.position.Index
		one.mu.Unlock()
		if last < index {
			return false
		}
	}
	return true
}

const (
	// The watcher that switches nodes stays on each for minStay, plus a random time of up to maxExtraStay.
	minStay      = 500 * time.Millisecond
	maxExtraStay = 4 * time.Second
	// watchPause is the delay before a watch is restarted.
	watchPause = 50 * time.Millisecond
)

// watcher records the events of all keys, through a series of watches that each resume the last.
type watcher struct {
	WatchOptions
	name          string
	renewals      bool // it asks for renewal events too
	endpoints     []WatchEndpoint
	switchesNodes bool // it switches to another endpoint from time to time
	random        *rand.Rand
	advanced      chan<- struct{}

	seq         int           // the number of recorded entries
	node        string        // serves the current watch
	clusterTime lease.Instant // at position
	// unconfirmed buffers the records and events received since the last position.
	unconfirmed []history.Watched
	listing     bool // a listing has begun, and has no position yet

	mu       sync.Mutex     // lets Finish read position; only the watcher's goroutine writes it
	position lease.Position // zero until a listing is complete
}

// loop runs one watch after another, until ctx is done. The watches run under untilRestart, until Finish
// cancels that to force a restart. Later ones run under ctx.
func (w *watcher) loop(ctx, untilRestart context.Context) {
	w.recordEntry(history.Watched{Mark: history.WatchBegan})
	current := w.random.IntN(len(w.endpoints))
	for {
		parent := untilRestart
		if untilRestart.Err() != nil {
			parent = ctx
		}
		w.watchOnce(parent, w.endpoints[current])
		if w.switchesNodes && len(w.endpoints) > 1 {
			// Pick any endpoint but the current one.
			current = (current + 1 + w.random.IntN(len(w.endpoints)-1)) % len(w.endpoints)
		}
		if !wakeup.Sleep(ctx, watchPause) {
			return
		}
	}
}

// watchOnce runs one watch until it fails or, if the watcher switches nodes, for a random time. It then records
// how far the watcher has come.
func (w *watcher) watchOnce(ctx context.Context, endpoint WatchEndpoint) {
	if w.switchesNodes {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, minStay+time.Duration(w.random.Int64N(int64(maxExtraStay))))
		defer cancel()
	}
	w.node = endpoint.Node
	w.follow(ctx, endpoint.Watcher)
	w.unconfirmed = nil
	w.listing = false
	if w.position != (lease.Position{}) {
		w.recordEntry(history.Watched{Mark: history.WatchReached, Index: w.position.Index, At: w.clusterTime})
	}
}

// follow records one watch, resuming from the last position.
func (w *watcher) follow(ctx context.Context, store lease.Watcher) {
	req := lease.WatchRequest{Renewals: w.renewals, After: w.position, Sync: true} // Sync: list if it cannot resume
	for update, err := range store.Watch(ctx, req) {
		if invalid, ok := errors.AsType[*lease.InvalidError](err); ok {
			w.recordEntry(history.Watched{Mark: history.WatchRejected, Index: w.position.Index, Error: invalid.Error()})
		}
		if err != nil {
			return // loop restarts it
		}
		w.recordUpdate(update)
	}
}

// recordUpdate buffers an update, and records the buffer when a position arrives. If the watch breaks before
// that, the next one delivers the same entries again, so recording them earlier would duplicate them.
func (w *watcher) recordUpdate(u lease.WatchUpdate) {
	if u.Reset { // a new listing begins
		w.unconfirmed = nil
		w.listing = true
		w.setPosition(lease.Position{})
	}
	for _, r := range u.Records {
		w.unconfirmed = append(w.unconfirmed, history.WatchedRecord(history.WatchListed, r))
	}

	for _, e := range u.Events {
		entry := history.WatchedRecord(history.WatchEvent, e.Record)
		entry.Event = e.Kind.String()
		entry.Index = e.Index
		entry.At = e.At
		w.unconfirmed = append(w.unconfirmed, entry)
	}

	if u.Position == (lease.Position{}) {
		return
	}
	if w.listing {
		w.recordEntry(history.Watched{Mark: history.WatchReset, Index: u.Position.Index, At: u.Now})
		w.listing = false
	}

	for _, entry := range w.unconfirmed {
		w.recordEntry(entry)
	}
	w.unconfirmed = nil
	w.clusterTime = u.Now
	w.setPosition(u.Position)
}

func (w *watcher) setPosition(p lease.Position) {
	w.mu.Lock()
	w.position = p
	w.mu.Unlock()
	wakeup.Signal(w.advanced)
}

// recordEntry numbers an entry, and records it.
func (w *watcher) recordEntry(entry history.Watched) {
	w.seq++
	entry.Watcher = w.name
	entry.Seq = w.seq
	entry.Node = w.node
	entry.Renewals = w.renewals
	entry.When = w.Now()
	w.Sink.AddWatched(entry)
}
