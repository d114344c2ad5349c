package sim

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

// Keys that are idle for an hour are retired across leader changes. Keys that are held, recently used or have
// a floor remain, and no epoch is reused.
func TestIdleKeysAreRetired(t *testing.T) {
	skipIfShort(t)
	runScenario(t, 3, nil, func(s *scenario) {
		k, closeClient := track(s)
		defer closeClient()
		ctx, cancel := withTimeout(2 * time.Hour)
		defer cancel()
		_, err := k.client.ChangeSettings(ctx, map[string]uint64{"retire-after-ms": 3_600_000})
		require.NoError(t, err)
		const keys = 300
		for i := range keys {
			k.grant(idleKey(i), 1+i%3)
		}
		h, cleanup := s.holder(0, 10*time.Second)
		defer cleanup()
		k.setFloor(h)
		time.Sleep(55 * time.Minute) // with no lease held, the cluster clock is paused
		k.hold(h, "held")
		for i := 0; i < keys; i += 10 {
			k.grant(idleKey(i), 1)
		}
		for range 6 { // each leader garbage-collects
			leader := s.leader()
			_ = s.Kill(leader)
			s.leader(leader)
			_ = s.Start(leader)
			time.Sleep(61 * time.Second)
		}
		remaining := k.remaining()
		if !k.held[0].Held() || remaining["held"] == 0 || remaining["floor"] == 0 {
			t.Errorf("Held() = %t; %d keys remain, the held key at epoch %d and the floor key at %d, want both retained", k.held[0].Held(), len(remaining), remaining["held"], remaining["floor"])
		}
		for i := range keys {
			key := idleKey(i)
			if used := i%10 == 0; used != (remaining[key] > 0) {
				t.Errorf("%s: recently used = %t, epoch = %d, want a record exactly if recently used", key, used, remaining[key])
			}
			before := k.tokens[key]
			k.grant(key, 1)
			if k.tokens[key] <= before {
				s.caught("epochs", "%s is granted epoch %d after %d", key, k.tokens[key], before)
			}
		}
	})
}

func idleKey(i int) string { return fmt.Sprintf("idle/%03d", i) }

// setFloor creates an idle key with a floor.
func (k *tracked) setFloor(h *holder.Holder) {
	k.t.Helper()
	ctx, cancel := withTimeout(time.Minute)
	defer cancel()
	l, err := h.Acquire(ctx, "floor")
	if err == nil {
		err = l.Forget(ctx)
	}
	if err == nil {
		err = l.Release(ctx)
	}
	require.NoError(k.t, err)
}

// remaining returns the epoch of each key that has a record.
func (k *tracked) remaining() map[string]uint64 {
	k.t.Helper()
	ctx, cancel := withTimeout(time.Minute)
	defer cancel()
	remaining := map[string]uint64{}
	for token := ""; ; {
		page, err := k.client.List(ctx, lease.ListRequest{PageToken: token})
		require.NoError(k.t, err)
		for _, result := range page.Results {
			remaining[result.Record.Key] = result.Record.Epoch
		}
		token = page.NextPageToken
		if token == "" {
			return remaining
		}
	}
}
