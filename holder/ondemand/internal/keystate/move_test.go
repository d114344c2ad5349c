package keystate_test

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/ondemand/internal/keystate"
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
	use             *keystate.Use // its request in progress, or nil; after a move, the request that was cut
}

// act begins or ends the client's request if that is due, and reports whether it has.
func (c *client) act(k *keystate.Key, now time.Duration) bool {
	heldBack := c.use == nil && !k.State().Admits()
	switch {
	case now < c.next, heldBack:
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
	var k keystate.Key
	k.Serve()
	k.Stream(k.Begin(0)) // stays open throughout, and must not delay the move
	var admittedAt time.Duration
	due := keystate.Never // when k.Advance wants to be called again
	for ; k.State().Running(); now += step {
		if now > deadline+time.Second {
			t.Fatal("the move has outlasted its deadline")
		}
		if now == moveAt {
			k.Move(keystate.Move{Deadline: deadline})
			due = now
		}
		if k.State().Admits() {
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

// A request may be cut only if it takes over 5 s, only if several clients send long ones, which then overlap, and only
// after the deadline. A hold lasts over 500 ms only to save long requests of up to 5 s.
func TestMoveFollowsItsRulesUnderRandomTraffic(t *testing.T) {
	cuts := 0
	for seed := range uint64(2000) {
		random := rand.New(rand.NewPCG(seed, 0))
		upTo := func(d time.Duration) time.Duration {
			return step + time.Duration(random.Int64N(int64(d))).Truncate(step)
		}
		// The first clients send requests of 0.5 to 14 s, each of which fits in the move's 15 s. The rest send short
		// ones.
		longClients := random.IntN(4)
		var clients []*client
		holdLimit := 500 * time.Millisecond
		for range longClients {
			c := &client{duration: 500*time.Millisecond + upTo(upTo(13*time.Second)), next: upTo(moveAt)}
			clients = append(clients, c)
			if c.duration <= 5*time.Second {
				holdLimit = 5500 * time.Millisecond // an ordinary hold can run into the last one
			}
		}
		for range 1 + random.IntN(5) {
			clients = append(clients, &client{duration: upTo(400 * time.Millisecond), pause: upTo(100 * time.Millisecond)})
		}
		stopped, longestHold := move(t, clients)
		require.LessOrEqual(t, longestHold, holdLimit, "seed %d", seed)
		if longClients == 0 {
			require.Less(t, stopped-moveAt, time.Second, "seed %d: the move waited for a stream", seed)
		}
		for _, c := range clients {
			if c.use != nil { // the request was cut
				cuts++
				require.Greater(t, c.duration, 5*time.Second, "seed %d: a hold would have saved the request", seed)
				require.Greater(t, longClients, 1, "seed %d: a request was cut without an overlap", seed)
				require.GreaterOrEqual(t, stopped, deadline, "seed %d", seed)
			}
		}
	}
	require.Positive(t, cuts)
}

func TestLastHoldIgnoresOccasionalLongRequests(t *testing.T) {
	subscription := &client{duration: time.Hour}
	_, longestHold := move(t, []*client{subscription, {duration: time.Second, pause: 5 * time.Second}})
	require.LessOrEqual(t, longestHold, 500*time.Millisecond)
}

// The key has a stream that must not be cut yet, and overlapping requests of a second.
func TestLastHoldEndsIfNoCutFollows(t *testing.T) {
	var k keystate.Key
	k.Serve()
	k.Stream(k.Begin(0))
	k.Move(keystate.Move{Deadline: deadline, Keep: func() bool { return false }})
	first, second := k.Begin(0), k.Begin(0)
	k.End(first, time.Second)
	k.End(second, time.Second)

	begins := k.Advance(time.Second)
	require.Equal(t, deadline-5*time.Second, begins)
	require.Equal(t, deadline, k.Advance(begins))
	require.True(t, k.Settled(begins), "the cut need not wait for the deadline")
	ends := k.Advance(deadline)
	require.Equal(t, keystate.Holding, k.State(), "a request that begins now would be cut")
	require.Less(t, ends, deadline+time.Second)
	k.Advance(ends)
	require.Equal(t, keystate.Draining, k.State())
}

// A replica that has to give up keys picks those with the lowest Cost. This test takes one key through all the costs.
func TestCostRanksKeysByWhatAMoveWouldCut(t *testing.T) {
	const timeout = 15 * time.Second
	var k keystate.Key
	k.Serve()
	require.Equal(t, keystate.Free, k.Cost(0, timeout))

	// One request is first short, then long, and finally older than the timeout, which makes it count as a stream.
	first := k.Begin(0)
	require.Equal(t, keystate.Delays, k.Cost(0, timeout))
	require.Equal(t, keystate.Waits, k.Cost(time.Second, timeout))
	require.Equal(t, keystate.CutsStreams, k.Cost(timeout, timeout))

	// Two long requests overlap, so there may never be a moment without one.
	second := k.Begin(timeout)
	require.Equal(t, keystate.CutsRequests, k.Cost(20*time.Second, timeout))
	k.End(first, 20*time.Second)
	require.Equal(t, keystate.CutsRequests, k.Cost(20*time.Second, timeout), "the overlap is likely to return")

	// Only a stream is left.
	k.Stream(second)
	require.Equal(t, keystate.CutsStreams, k.Cost(20*time.Second, timeout))
}
