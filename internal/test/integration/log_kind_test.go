package integration_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// A node whose log is of the other kind does not start, and says which flag to start it
// with; so started, it has what it had.
func TestALogOfTheOtherKindIsRejected(t *testing.T) {
	for _, kind := range storage.LogKinds() {
		t.Run(string(kind), func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, 1)
			wanted := kind
			c.change = func(cfg *node.Config, _ *node.Deps) { cfg.LogStore = wanted }
			c.startAll()
			granted, err := c.dial(0).Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Hour})
			if err != nil {
				t.Fatal(err)
			}
			c.Stop(0)
			for _, wanted = range storage.LogKinds() {
				if wanted == kind {
					continue
				}
				_, err := c.Open(c.within(time.Minute), 0)
				if _, ok := errors.AsType[*storage.KindError](err); !ok || !strings.Contains(err.Error(), "--log-store "+string(kind)) {
					t.Fatalf("as %s: %v", wanted, err)
				}
			}
			wanted = ""
			c.startAll()
			got, err := c.dial(0).Get(c.within(time.Minute), lease.GetRequest{Key: "k"})
			if err != nil || got.Record.Epoch != granted.Record.Epoch {
				t.Errorf("%+v, %v, want %+v", got.Record, err, granted.Record)
			}
		})
	}
}
