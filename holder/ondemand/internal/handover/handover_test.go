package handover_test

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/ondemand/internal/handover"
)

// Some of these tests simulate the clients of one key, in steps of 10 ms. The key is ordered to move at moveAt.

const (
	step     = 10 * time.Millisecond
	moveAt   = 20 * time.Second
	deadline = moveAt + 15*time.Second
)

// client sends one request after another.
type client struct {
	duration, pause time.Duration
	next            time.Duration // when its request begins or ends
	use             *handover.Use // its request in progress, or nil; after a move, the request that was cut
}

// act begins or ends the client's request if that is due, and reports whether it has.
func (c *client) act(k *handover.Key, now time.Duration) bool {
	switch {
	case now < c.next, c.use == nil && !k.Admits():
		return false
	case c.use == nil:
		c.use = k.Begin(now)
		c.next = now + c.duration
	default:
		k.End(c.use, now)
		c.use = nil
		c.next = now + c.pause
	}
	return true
}

// move runs the simulation. It returns the time at which the key has stopped, and the longest time for which it
// held requests back.
func move(t *testing.T, clients []*client) (now, longestHold time.Duration) {
	var k handover.Key
	k.Stream(k.Begin(0)) // stays open throughout, and must not delay the move
	var admittedAt time.Duration
	for due := handover.Never; k.Phase() != handover.Stopped; now += step {
		if now > deadline+4*time.Second { // the last hold may take 3 s
			t.Fatal("the move has outlasted its deadline")
		}
		if now == moveAt {
			k.Move(handover.Move{Deadline: deadline})
			due = now
		}
		if k.Admits() {
			admittedAt = now
		}
		longestHold = max(longestHold, now-admittedAt)
		for _, c := range clients {
			changed := c.act(&k, now)
			if changed || now >= due {
				due = k.Advance(now)
			}
		}
	}
	return now, longestHold
}

func TestMoveFollowsItsRulesUnderRandomTraffic(t *testing.T) {
	cuts := 0
	for seed := range uint64(2000) {
		random := rand.New(rand.NewPCG(seed, 0))
		upTo := func(d time.Duration) time.Duration {
			return step + time.Duration(random.Int64N(int64(d))).Truncate(step)
		}
		// The first clients send requests of 3 to 14 s, each of which fits in the move's 15 s. The rest send short
		// ones.
		longClients := random.IntN(4)
		var clients []*client
		for range longClients {
			clients = append(clients, &client{duration: 3*time.Second + upTo(11*time.Second), next: upTo(moveAt)})
		}
		for range 1 + random.IntN(5) {
			clients = append(clients, &client{duration: upTo(400 * time.Millisecond), pause: upTo(100 * time.Millisecond)})
		}
		stopped, longestHold := move(t, clients)
		require.LessOrEqual(t, longestHold, 500*time.Millisecond, "seed %d", seed)
		if longClients == 0 {
			require.Less(t, stopped-moveAt, time.Second, "seed %d: the move waited for a stream", seed)
		}
		for i, c := range clients {
			if c.use != nil {
				cuts++
				require.Less(t, i, longClients, "seed %d: a short request was cut", seed)
				require.Greater(t, longClients, 1, "seed %d: a request was cut without an overlap", seed)
				require.GreaterOrEqual(t, stopped, deadline, "seed %d", seed)
			}
		}
	}
	require.Positive(t, cuts)
}

func TestCostRanksKeysByWhatAMoveWouldCut(t *testing.T) {
	const timeout = 15 * time.Second
	var k handover.Key
	require.Equal(t, handover.Free, k.Cost(0, timeout))
	first := k.Begin(0)
	require.Equal(t, handover.Delays, k.Cost(0, timeout))
	require.Equal(t, handover.Waits, k.Cost(time.Second, timeout))
	require.Equal(t, handover.CutsStreams, k.Cost(timeout, timeout))
	second := k.Begin(timeout)
	require.Equal(t, handover.CutsRequests, k.Cost(20*time.Second, timeout))
	k.End(first, 20*time.Second)
	require.Equal(t, handover.CutsRequests, k.Cost(20*time.Second, timeout), "the overlap is likely to return")
	k.Stream(second)
	require.Equal(t, handover.CutsStreams, k.Cost(20*time.Second, timeout))
}

// Eight staggered clients send requests of 1.6 s, so a long one is always in progress. At the deadline, the key
// must hold new requests back until those have finished.
func TestMoveWaitsForRequestsThatAreOnlyALittleLong(t *testing.T) {
	var clients []*client
	for i := range 8 {
		clients = append(clients, &client{duration: 1600 * time.Millisecond, next: time.Duration(i) * 200 * time.Millisecond})
	}
	_, longestHold := move(t, clients)
	require.Less(t, longestHold, 2*time.Second)
	for _, c := range clients {
		require.Nil(t, c.use, "a request was cut")
	}
}

// At 10 s, one long request ends just after the next has begun. That moves the deadline from 15 s to 25 s.
func TestMoveWithAnExtensionOutlastsAMissedGap(t *testing.T) {
	var k handover.Key
	first := k.Begin(0)
	k.Move(handover.Move{Deadline: 15 * time.Second, Extension: 15 * time.Second})
	k.Begin(10 * time.Second)
	k.End(first, 10*time.Second)
	require.Equal(t, 25*time.Second, k.Advance(19*time.Second))
}
