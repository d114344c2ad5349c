package eventlog_test

import (
	"fmt"
	"math"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
)

// noState has no leases.
type noState struct{}

func (noState) Leases(func(eventlog.RecordChange)) (uint64, lease.Instant, error) { return 0, 0, nil }

func (noState) Attached(lease.SessionID, string, int) ([]string, error) { return nil, nil }

func (noState) Records(keys []string) ([]lease.Record, uint64, error) {
	return make([]lease.Record, len(keys)), 0, nil
}

// Watchers read while Raft log entries with two events each are being added. A watcher must never get only a part of
// such a small entry. A partial batch has More set and no log index, so a client could not resume from it.
func TestWatcherReadsSmallEntryInOneBatch(t *testing.T) {
	const entries, watchers = 5_000, 4
	log := eventlog.Open(noState{}, eventlog.Limits{})
	defer log.Close()
	var readers sync.WaitGroup
	for range watchers {
		w, err := log.Watch(query.KeyFilter{Prefix: "k"}, 0)
		require.NoError(t, err)
		readers.Go(func() {
			defer w.Close()
			deadline := time.After(polltest.Limit())
			for {
				batch, err := w.NextWithin(math.MaxInt)
				switch {
				case err != nil || batch.More:
					t.Errorf("NextWithin() = %d events up to %d, more: %v, %v; want a complete batch", len(batch.Events), batch.Index, batch.More, err)
					return
				case batch.Index >= entries:
					return
				case len(batch.Events) > 0:
					continue
				}
				select {
				case <-w.Ready():
				case <-deadline:
					t.Errorf("timed out at index %d", batch.Index)
					return
				}
			}
		})
	}
	for i := range uint64(entries) {
		require.NoError(t, log.Await(t.Context(), i)) // lets the readers block on the next entry
		r := lease.Record{Key: fmt.Sprint("k", i), Owner: "o", Epoch: 1, LeaseUntil: 1 << 60}
		before := lease.Record{Key: r.Key}
		changes := []eventlog.RecordChange{
			{Op: lease.OpAcquire, Before: &before, After: &r},
			{Op: lease.OpForget, Before: &r, After: &r},
		}
		log.Add([]eventlog.AppliedEntry{{Index: i + 1, Now: lease.Instant(i), Changes: changes}})
	}
	readers.Wait()
}
