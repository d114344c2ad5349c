package workload_test

import (
	"context"
	"iter"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/lease"
)

// tickingWatcher lists nothing, and emits one event per second after the requested position. The index is
// the second.
type tickingWatcher struct{ began time.Time }

func (c tickingWatcher) Watch(ctx context.Context, req lease.WatchRequest) iter.Seq2[lease.WatchUpdate, error] {
	return func(yield func(lease.WatchUpdate, error) bool) {
		last := req.After.Index
		if last == 0 { // a new watch begins with an empty listing at index 1
			last = 1
			listing := lease.WatchUpdate{Reset: true, Synced: true, Position: lease.Position{ClusterID: "c", Index: 1}}
			if !yield(listing, nil) {
				return
			}
		}
		for next := last + 1; ; next++ {
			select {
			case <-time.After(time.Until(c.began.Add(time.Duration(next) * time.Second))):
			case <-ctx.Done():
				yield(lease.WatchUpdate{}, lease.ErrUnavailable)
				return
			}
			event := lease.Event{Kind: lease.Forgotten, Index: next}
			if !yield(lease.WatchUpdate{Events: []lease.Event{event}}, nil) {
				return
			}
			if !yield(lease.WatchUpdate{Position: lease.Position{ClusterID: "c", Index: next}}, nil) {
				return
			}
		}
	}
}

// Each of the three watchers must record consecutive indexes, although its watch is restarted. Finish is called
// at index 30, and must wait until all have reached 40.
func TestWatchersRecordEachEventOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		recorder := history.NewRecorder(nil)
		store := tickingWatcher{time.Now()}
		watchers := workload.StartWatchers(workload.WatchOptions{
			Seed: 3, Any: store, Now: sinceNow(), Sink: recorder,
			Endpoints: []workload.WatchEndpoint{{Node: "n1", Watcher: store}, {Node: "n2", Watcher: store}},
		})
		time.Sleep(30 * time.Second)
		watchers.Finish(t.Context(), 40)

		lastIndex := map[string]uint64{} // by watcher
		seqs := map[string]int{}         // the number of records, by watcher
		nodes := map[string]bool{}       // those that delivered an event
		for _, w := range recorder.Run().Watched {
			seqs[w.Watcher]++
			if w.Seq != seqs[w.Watcher] {
				t.Fatalf("%+v is out of order", w)
			}
			if w.Mark == history.WatchReset {
				lastIndex[w.Watcher] = w.Index
			}
			if w.Mark == history.WatchEvent {
				if w.Index != lastIndex[w.Watcher]+1 {
					t.Fatalf("event = %+v, want the index after %d", w, lastIndex[w.Watcher])
				}
				lastIndex[w.Watcher] = w.Index
				nodes[w.Node] = true
			}
		}
		for watcher, last := range lastIndex {
			if last < 40 {
				t.Errorf("%s reached index %d, want 40", watcher, last)
			}
		}
		assert.Len(t, lastIndex, 3, "watchers")
		assert.Contains(t, nodes, "n1")
		assert.Contains(t, nodes, "n2")
	})
}
