package raftnet_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
)

// The leader retires keys that nobody has used for the time of the setting, and no others.
func TestIdleKeysAreRetired(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := openCluster(t, 1) // package sim has several, whose heartbeats take long for an hour
		defer c.close()
		l := c.leader()
		for _, key := range []string{"idle", "floor", "used", "held"} {
			l.must(t, acquire(key, "o", time.Minute))
		}
		l.must(t, lease.ForgetRequest{Key: "floor", Owner: "o", Epoch: 1}.Mutation())
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		if _, err := l.ChangeSettings(ctx, map[string]uint64{"max-ttl-ms": 3_600_000, "retire-after-ms": 3_600_000}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(30 * time.Minute) // of the bubble
		l.must(t, acquire("used", "o", time.Minute))
		l.must(t, acquire("held", "o", time.Hour))
		time.Sleep(29 * time.Minute)
		if keys := l.keys(t); len(keys) != 4 {
			t.Errorf("too early: %v are left", keys)
		}
		time.Sleep(10 * time.Minute)
		if keys := l.keys(t); !slices.Equal(keys, []string{"floor", "held", "used"}) {
			t.Errorf("%v are left", keys)
		}
		if result := l.must(t, acquire("idle", "o", time.Minute)); result.Record.Epoch != 2 {
			t.Errorf("granted again at epoch %d", result.Record.Epoch)
		}
	})
}

func (m *member) keys(t *testing.T) []string {
	t.Helper()
	var keys []string
	for _, key := range []string{"floor", "held", "idle", "used"} {
		view, err := m.fsm.Get(key)
		if err != nil {
			t.Fatal(err)
		}
		if view.Record.Epoch > 0 {
			keys = append(keys, key)
		}
	}
	return keys
}

// A key for which somebody waits is not retired, and an eviction at once serves who waits.
func TestWaitersAndOperators(t *testing.T) {
	withHeldKey(t, 3, func(t *testing.T, _ *cluster, l *member) {
		first := l.poll("first", 10*time.Second, 0)
		second := l.poll("second", 10*time.Second, 0)
		retire := lease.RetireRequest{Keys: []string{"k"}, Mode: lease.RetireFree}.Mutations()[0]
		if _, err := l.do(retire); lease.CodeOf(err) != lease.CodeKeyInUse {
			t.Errorf("retired: %v", err)
		}
		evict := lease.EvictRequest{Key: "k", Epoch: 1, Mode: lease.EvictAtEnd}
		l.must(t, evict.Mutation())
		first.pending(t, "first, after an eviction at the end")
		evict.Mode = lease.EvictNow
		l.must(t, evict.Mutation())
		first.granted(t, "first", 2)
		second.pending(t, "second")
		second.cancel()
		if got := <-second.result; !errors.Is(got.err, lease.ErrUnavailable) {
			t.Errorf("second: %v", got.err)
		}
	})
}
