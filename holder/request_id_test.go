package holder_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/randomtest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// The first grant expires without a response, and the second arrives after its deadline. Each needs a new ID.
func TestRequestIDsAreRandom(t *testing.T) {
	checkIDs := randomtest.Predict(t)
	withLiveHarness(t, func(t *testing.T, w *harness) {
		store := &randomtest.Recorder{Store: w.faulty}
		h := newHolder(t, store, holder.Config{Owner: "r1", TTL: ttl, Margin: margin, Clock: lease.NewSystemClock()})
		w.faulty.FailNext(leasetest.Acquire, leasetest.Fault{DelayAfter: time.Hour})
		w.faulty.AfterAcquire(func(granted lease.Result) {
			if granted.Record.Epoch == 2 {
				time.Sleep(window + margin/2)
			}
		})
		_, err := h.Await(t.Context(), testKey)
		require.NoError(t, err)
		checkIDs(3, store.IDs)
	})
}
