package keystate_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/ondemand/internal/keystate"
)

// After every sequence of six events, a caller that was cut is still cut, and a key that has begun to stop has not gone
// back.
func TestKeyNeverUndoesACutOrAStop(t *testing.T) {
	type key = *keystate.Key
	events := []func(key){
		key.Serve, key.Fence, key.Stay, key.Stop, key.Abandon, key.Finish,
		func(k key) { k.Move(keystate.Immediately()) },
		func(k key) { k.Advance(0) },
	}
	var reached [keystate.States]bool
	for sequence := range 8 * 8 * 8 * 8 * 8 * 8 {
		var k keystate.Key
		reached[k.State()] = true
		k.Serve()
		use := k.Begin(0)
		for rest := sequence; rest > 0; rest /= len(events) {
			from, wasCut := k.State(), !k.MayRespond(use)
			events[rest%len(events)](&k)
			reached[k.State()] = true
			if (wasCut && k.MayRespond(use)) || (!from.Running() && k.State() < from) {
				t.Fatalf("the events %o, read from the right, lead from state %d to %d", sequence, from, k.State())
			}
		}
	}
	require.NotContains(t, reached, false)
}

func TestMoveOutlastsAFence(t *testing.T) {
	var k keystate.Key
	k.Serve()
	k.Move(keystate.Move{Keep: func() bool { return true }})
	k.Fence()
	k.Advance(time.Hour)
	k.Serve()
	require.Equal(t, keystate.Draining, k.State())

	k.Fence()
	k.Move(keystate.Immediately())
	k.Advance(time.Hour)
	require.Equal(t, keystate.Stopping, k.State(), "a move does not wait for the lease")
}
