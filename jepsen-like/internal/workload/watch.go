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
	stop  context.CancelFunc
	again context.CancelFunc // restarts every watch
	wg    sync.WaitGroup
	all   []*watcher
	moved chan struct{} // signaled when a watcher advances
}

// StartWatchers watches the keys until [Watchers.Finish] or [Watchers.Stop].
func StartWatchers(o WatchOptions) *Watchers {
	ctx, stop := context.WithCancel(context.Background())
	first, again := context.WithCancel(ctx)
	w := &Watchers{stop: stop, again: again, moved: make(chan struct{}, 1)}
	anywhere := []WatchEndpoint{{Watcher: o.Any}}
	for i, one := range []*watcher{
		{name: watchesAll, renewals: true, endpoints: anywhere},
		{name: watchesQuiet, endpoints: anywhere},
		{name: watchesMoved, renewals: true, endpoints: o.Endpoints, moves: true},
	} {
		one.WatchOptions = o
		one.moved = w.moved
		one.random = rand.New(rand.NewPCG(o.Seed, uint64(i)+0x7761746368000000))
		w.all = append(w.all, one)
		w.wg.Go(func() { one.loop(ctx, first) })
	}
	return w
}

// Finish waits until all watchers reach index or ctx is done, then stops them.
func (w *Watchers) Finish(ctx context.Context, index uint64) {
	defer w.Stop()
	w.again() // a new watch reports its position immediately
	for !w.reached(index) {
		select {
		case <-w.moved:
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
		last := one.last.Index
		one.mu.Unlock()
		if last < index {
			return false
		}
	}
	return true
}

const (
	// A watcher that moves stays for minStay to minStay + moreStay.
	minStay  = 500 * time.Millisecond
	moreStay = 4 * time.Second
	// watchPause is the delay before a watch is restarted.
	watchPause = 50 * time.Millisecond
)

// watcher records the events of all keys, through a series of watches that each resume the last.
type watcher struct {
	WatchOptions
	name      string
	renewals  bool
	endpoints []WatchEndpoint
	moves     bool // it switches to another endpoint from time to time
	random    *rand.Rand
	moved     chan<- struct{}

	seq  int
	node string
	now  lease.Instant // cluster time at position last
	// open buffers the records and events received since the last position.
	open    []history.Watched
	listing bool

	mu   sync.Mutex
	last lease.Position
}

// loop restarts the watch until ctx is done. Canceling first forces one restart.
func (w *watcher) loop(ctx, first context.Context) {
	w.add(history.Watched{Mark: history.WatchBegan})
	turn := w.random.IntN(len(w.endpoints))
	for {
		parent := first
		if first.Err() != nil {
			parent = ctx
		}
		w.watchOnce(parent, w.endpoints[turn])
		if w.moves && len(w.endpoints) > 1 {
			turn = (turn + 1 + w.random.IntN(len(w.endpoints)-1)) % len(w.endpoints)
		}
		if !sleep(ctx, watchPause) {
			return
		}
	}
}

// watchOnce runs one watch, for a random time if w.moves is set.
func (w *watcher) watchOnce(ctx context.Context, at WatchEndpoint) {
	if w.moves {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, minStay+time.Duration(w.random.Int64N(int64(moreStay))))
		defer cancel()
	}
	w.node = at.Node
	w.follow(ctx, at.Watcher)
	w.open = nil
	w.listing = false
	if w.last != (lease.Position{}) {
		w.add(history.Watched{Mark: history.WatchReached, Index: w.last.Index, At: w.now})
	}
}

// follow records one watch, resuming from the last position.
func (w *watcher) follow(ctx context.Context, store lease.Watcher) {
	req := lease.WatchRequest{Renewals: w.renewals, After: w.last, Sync: true}
	for update, err := range store.Watch(ctx, req) {
		if invalid, ok := errors.AsType[*lease.InvalidError](err); ok {
			w.add(history.Watched{Mark: history.WatchRejected, Index: w.last.Index, Error: invalid.Error()})
		}
		if err != nil {
			return // loop restarts it
		}
		w.recordUpdate(update)
	}
}

// recordUpdate buffers an update, and records the buffer when a position arrives. The next watch
// redelivers anything after the last position.
func (w *watcher) recordUpdate(u lease.WatchUpdate) {
	if u.Reset {
		w.open = nil
		w.listing = true
		w.reach(lease.Position{})
	}
	for _, r := range u.Records {
		w.open = append(w.open, history.WatchedRecord(history.WatchListed, r))
	}

	for _, e := range u.Events {
		entry := history.WatchedRecord(history.WatchEvent, e.Record)
		entry.Event = e.Kind.String()
		entry.Index = e.Index
		entry.At = e.At
		w.open = append(w.open, entry)
	}

	if u.Position == (lease.Position{}) {
		return
	}
	if w.listing {
		w.add(history.Watched{Mark: history.WatchReset, Index: u.Position.Index, At: u.Now})
		w.listing = false
	}

	for _, entry := range w.open {
		w.add(entry)
	}
	w.open = nil
	w.now = u.Now
	w.reach(u.Position)
}

func (w *watcher) reach(p lease.Position) {
	w.mu.Lock()
	w.last = p
	w.mu.Unlock()
	wakeup.Signal(w.moved)
}

func (w *watcher) add(entry history.Watched) {
	w.seq++
	entry.Watcher = w.name
	entry.Seq = w.seq
	entry.Node = w.node
	entry.Renewals = w.renewals
	entry.When = w.Now()
	w.Sink.AddWatched(entry)
}
