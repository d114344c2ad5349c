package raftnet_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

// A key's record outlives its lease, so a cluster would fill up with unused keys. The leader therefore "retires" free
// keys: it deletes their records, after which their epoch reads as 0. It does so when a key has been free for long, or
// when more than 75% of a key limit is used.
//
// The tests run in virtual time. l is the leader, and l.mustDo proposes a mutation that must succeed.

// The leader retires keys that have been free for retire-after-ms, here an hour, and no others. "used" and "held" are
// acquired again halfway through. "floor" has had a forget, which declares that the key's data was erased. Its record
// must keep that declaration, so it is never retired. Neither is "permanent".
func TestIdleKeysAreRetired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := openCluster(t, 1) // with more nodes, an hour of heartbeats would be slow to simulate
		defer c.close()
		l := c.leader()
		for _, key := range []string{"idle", "floor", "used", "held"} {
			l.mustDo(t, acquire(key, "o", time.Minute))
		}
		l.mustDo(t, protocol.MutationOf(lease.ForgetRequest{Key: "floor", Owner: "o", Epoch: 1}))
		permanent := acquire("permanent", "o", time.Minute)
		permanent.Attributes = map[string]string{lease.PermanentAttribute: "true"}
		l.mustDo(t, permanent)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		if _, err := l.ChangeSettings(ctx, map[string]uint64{"retire-after-ms": 3_600_000}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(30 * time.Minute) // virtual time
		l.mustDo(t, acquire("used", "o", time.Minute))
		l.mustDo(t, acquire("held", "o", time.Hour))
		time.Sleep(29 * time.Minute)
		if keys := l.keys(t); len(keys) != 5 {
			t.Errorf("keys before retire-after-ms = %v, want all 5", keys)
		}
		time.Sleep(10 * time.Minute)
		if keys := l.keys(t); !slices.Equal(keys, []string{"floor", "held", "permanent", "used"}) {
			t.Errorf("keys after retire-after-ms = %v, want [floor held permanent used]", keys)
		}
		if result := l.mustDo(t, acquire("idle", "o", time.Minute)); result.Record.Epoch != 2 {
			t.Errorf("acquire of a retired key = epoch %d, want 2", result.Record.Epoch)
		}
	})
}

// orderFunc returns an acquire of the key "orders/..." with the given ID. The tests call such a key an order.
type orderFunc func(id int, ttl time.Duration) protocol.Mutation

// withKeyLimit runs test on a cluster that has room for limit orders. It does so twice: with the setting max-keys as
// the limit, and with a quota for the prefix "orders/".
func withKeyLimit(t *testing.T, limit uint64, test func(t *testing.T, l *member, order orderFunc)) {
	for name, quota := range map[string]*protocol.PrefixQuota{"max-keys": nil, "quota": {Prefix: "orders/", Keys: limit}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				// Idle keys that sort before and after the quota's prefix. They must survive.
				var outside []string
				c := openClusterWith(t, 1, func(c *raftnet.Config) {
					c.Tuning.RetireKeys = 4
					c.Tuning.RetireExamined = 16
					if quota == nil {
						c.Settings.MaxKeys = limit
						return
					}
					c.KeyQuotas = func() []protocol.PrefixQuota { return []protocol.PrefixQuota{*quota} }
					outside = []string{"a", "z"}
				})
				defer c.close()
				l := c.leader()
				for _, key := range outside {
					l.mustDo(t, acquire(key, "o", lease.MinTTL))
				}
				test(t, l, func(id int, ttl time.Duration) protocol.Mutation {
					m := acquire(orderKey(id), "o", ttl)
					m.Quota = quota
					m.RequestID = fmt.Sprintf("request-%020d", id)
					return m
				})
				for _, key := range outside {
					if l.epoch(t, key) == 0 {
						t.Errorf("%q was retired, but is not under the quota's prefix", key)
					}
				}
			})
		})
	}
}

// orderKey returns the key of an order. The keys sort differently from the IDs.
func orderKey(id int) string { return fmt.Sprintf("orders/%d/%d", id%7, id) }

// Retirement is documented to keep up with new keys at 1% of the limit per second, here one key. If it fell behind, one
// of the 400 acquires would hit the limit, and mustDo would fail.
func TestRetirementSustainsSingleUseKeys(t *testing.T) {
	withKeyLimit(t, 100, func(t *testing.T, l *member, order orderFunc) {
		for id := range 400 {
			r := l.mustDo(t, order(id, time.Second)).Record
			if id%2 == 0 { // the others expire
				l.mustDo(t, protocol.MutationOf(lease.ReleaseRequest{Key: r.Key, Owner: r.Owner, Epoch: r.Epoch}))
			}
			time.Sleep(time.Second)
		}
	})
}

// Above 75 keys, the leader retires down to 65. Order 0 is held, and order 1 is exempt because of its forget.
// The others expire in the order of their IDs, so the 11 to go are 2 to 12.
func TestRetirementTakesKeysThatWereFreeLongest(t *testing.T) {
	withKeyLimit(t, 100, func(t *testing.T, l *member, order orderFunc) {
		l.mustDo(t, order(0, time.Hour))
		l.mustDo(t, order(1, time.Second))
		l.mustDo(t, protocol.MutationOf(lease.ForgetRequest{Key: orderKey(1), Owner: "o", Epoch: 1}))
		for id := 2; id < 75; id++ {
			l.mustDo(t, order(id, time.Duration(id)*time.Second))
		}
		time.Sleep(3 * fsm.MinIdle)
		if got := l.retiredOrders(t, 75); len(got) > 0 {
			t.Fatalf("at 75%% of the limit, orders %v were retired, want none", got)
		}
		l.mustDo(t, order(75, time.Second))
		time.Sleep(fsm.MinIdle)
		if got, want := l.retiredOrders(t, 76), []int{2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12}; !slices.Equal(got, want) {
			t.Errorf("at 76%% of the limit, orders %v were retired, want %v", got, want)
		}
	})
}

// 60 keys were in use for minutes. Then a flood of single-use keys keeps the limit full. Only the 10 established keys
// beyond half of the limit go, although all have been free for longer than any key of the flood.
func TestRetirementKeepsEstablishedKeysInAFlood(t *testing.T) {
	withKeyLimit(t, 100, func(t *testing.T, l *member, order orderFunc) {
		for id := range 60 {
			l.mustDo(t, order(id, time.Minute+time.Duration(id)*time.Second))
		}
		time.Sleep(4 * time.Minute)
		granted := 0
		for id := range 300 {
			if _, err := l.do(order(1000+id, 5*time.Second)); err == nil {
				granted++
			}
			time.Sleep(time.Second / 2)
		}
		require.Less(t, granted, 300, "the flood reaches the limit")
		require.Greater(t, granted, 50, "its keys replace each other")
		require.Equal(t, []int{0, 1, 2, 3, 4, 5, 6, 7, 8, 9}, l.retiredOrders(t, 60))
	})
}

// 20 leases fill the limit, and expire together. Their records must stay for fsm.MinIdle, so that a retried acquire is
// reported as lost instead of being granted again. Then the leader retires down to 65% of the limit: 7 of 20 go.
func TestRetirementWaitsForRetries(t *testing.T) {
	withKeyLimit(t, 20, func(t *testing.T, l *member, order orderFunc) {
		var burst []protocol.Mutation
		for id := range 20 {
			m := order(id, time.Second)
			m.Quota = nil // the state machine has not counted the prefix, as after a restart
			burst = append(burst, m)
		}
		if _, err := l.Propose(t.Context(), burst); err != nil {
			t.Fatal(err)
		}
		time.Sleep(fsm.MinIdle)
		for _, m := range burst {
			if _, err := l.do(m); !errors.As(err, new(*lease.LostError)) {
				t.Fatalf("retried acquire of %q returned %v, want a LostError", m.Key, err)
			}
		}
		time.Sleep(10 * time.Second)
		if got := l.retiredOrders(t, 20); len(got) != 7 {
			t.Errorf("of 20 orders that expired together, %v were retired, want 7", got)
		}
	})
}

// retiredOrders returns the IDs below n whose keys have no record.
func (m *member) retiredOrders(t *testing.T, n int) (ids []int) {
	t.Helper()
	for id := range n {
		if m.epoch(t, orderKey(id)) == 0 {
			ids = append(ids, id)
		}
	}
	return ids
}

// keys returns those keys of TestIdleKeysAreRetired that still have a record.
func (m *member) keys(t *testing.T) []string {
	t.Helper()
	var keys []string
	for _, key := range []string{"floor", "held", "idle", "permanent", "used"} {
		view, err := m.fsm.Get(key)
		require.NoError(t, err)
		if view.Record.Epoch > 0 {
			keys = append(keys, key)
		}
	}
	return keys
}

// A key with waiters is not retired, and an immediate eviction grants it to the first waiter. In withHeldKey, "k" is
// held at epoch 1. l.poll starts an owner's wait for it, and granted checks that wait's owner and epoch.
func TestWaitersAndOperators(t *testing.T) {
	withHeldKey(t, 3, func(t *testing.T, _ *cluster, l *member) {
		first := l.poll("first", longPoll, noPriorWait)
		second := l.poll("second", longPoll, noPriorWait)
		retire := protocol.RetireMutations(lease.RetireRequest{Keys: []string{"k"}, Mode: lease.RetireFree})[0]
		if _, err := l.do(retire); lease.CodeOf(err) != lease.CodeKeyInUse {
			t.Errorf("retire with waiters = %v, want CodeKeyInUse", err)
		}
		evict := lease.EvictRequest{Key: "k", Epoch: 1, Mode: lease.EvictAtEnd}
		l.mustDo(t, protocol.MutationOf(evict))
		first.pending(t, "first, after an eviction at expiry")
		evict.Mode = lease.EvictNow
		l.mustDo(t, protocol.MutationOf(evict))
		first.granted(t, "first", 2)
		second.pending(t, "second")
		second.cancel()
		if got := <-second.result; !errors.Is(got.err, lease.ErrUnavailable) {
			t.Errorf("canceled poll = %v, want ErrUnavailable", got.err)
		}
	})
}

// A scan for keys to retire is mostly wasted if nearly all are held, so the leader limits its rate: it may examine 100
// keys every 5 s for each free key. Here only order 0 of 3,000 is free, so the scan is due after 3,000 / 100 * 5 s =
// 150 s. Order 0 must still exist before that time, and be retired after it.
func TestRetirementRarelyScansHeldKeys(t *testing.T) {
	withKeyLimit(t, 3000, func(t *testing.T, l *member, order orderFunc) {
		orders := []protocol.Mutation{order(0, time.Second)}
		for id := 1; id < 3000; id++ {
			orders = append(orders, order(id, time.Hour))
		}
		_, err := l.Propose(t.Context(), orders)
		require.NoError(t, err)
		time.Sleep(fsm.MinIdle + 20*time.Second)
		require.Empty(t, l.retiredOrders(t, 1))
		time.Sleep(2 * time.Minute)
		require.Len(t, l.retiredOrders(t, 1), 1)
	})
}
