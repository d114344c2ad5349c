package sim

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

// The leader "retires" a key that has been unused for an hour, by deleting its record. That must work across
// leader changes, and a retired key must not reuse an epoch. Three kinds of key must remain: those that are
// held, those that were used recently, and those with a floor, which records that the key's data was erased.
func TestIdleKeysAreRetiredInSimulation(t *testing.T) {
	skipIfShort(t)
	runScenario(t, threeNodes, noSetup, func(s *scenario) {
		k, closeClient := track(s)
		defer closeClient()
		ctx, cancel := withTimeout(2 * time.Hour)
		defer cancel()
		_, err := k.client.ChangeSettings(ctx, map[string]uint64{"retire-after-ms": uint64(time.Hour.Milliseconds())})
		require.NoError(t, err)
		const keys = 300
		for i := range keys {
			k.acquireAndRelease(idleKey(i), 1+i%3) // so that their epochs differ
		}
		h, cleanup := s.newHolder(h1, 10*time.Second)
		defer cleanup()
		k.setFloor(h)

		// Five minutes before the hour is over, use every tenth key again.
		time.Sleep(55 * time.Minute)
		k.hold(h, "held")
		for i := 0; i < keys; i += 10 {
			k.acquireAndRelease(idleKey(i), 1)
		}

		// Pass the hour under six leaders, each of which has a minute to look for unused keys.
		for range 6 {
			leader := s.awaitLeader()
			_ = s.Kill(leader)
			s.awaitLeaderOtherThan(leader)
			_ = s.Start(leader)
			time.Sleep(61 * time.Second)
		}

		remaining := k.remaining() // yields 0 for a retired key
		if !k.held[0].Held() || remaining["held"] == 0 || remaining["floor"] == 0 {
			t.Errorf("Held() = %t; %d keys remain, the held key at epoch %d and the floor key at %d, want both retained",
				k.held[0].Held(), len(remaining), remaining["held"], remaining["floor"])
		}
		for i := range keys {
			key := idleKey(i)
			if used := i%10 == 0; used != (remaining[key] > 0) {
				t.Errorf("%s: recently used = %t, epoch = %d, want a record exactly if recently used",
					key, used, remaining[key])
			}
			before := k.epochs[key]
			k.acquireAndRelease(key, 1)
			if k.epochs[key] <= before {
				s.reportViolation("epochs", "%s is granted epoch %d after %d", key, k.epochs[key], before)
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
