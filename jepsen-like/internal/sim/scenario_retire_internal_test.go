package sim

import (
	"fmt"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

// The leader retires what nobody has used for an hour, while leaders change, a holder goes on, and
// some keys come into use again at the last moment. No key gets an epoch again, and what is in use
// or has a floor stays.
func TestKeysThatNobodyUses(t *testing.T) {
	notShort(t)
	play(t, 3, nil, func(s *stage) {
		k, closeClient := track(s)
		defer closeClient()
		ctx, cancel := within(2 * time.Hour)
		defer cancel()
		if _, err := k.client.ChangeSettings(ctx, map[string]uint64{"retire-after-ms": 3_600_000}); err != nil {
			t.Fatal(err)
		}
		const keys = 300
		for i := range keys {
			k.grant(idleKey(i), 1+i%3)
		}
		h, shut := s.holder(0, 10*time.Second)
		defer shut()
		k.setFloor(h)
		time.Sleep(55 * time.Minute) // without a lease: the log's clock stands still meanwhile
		k.hold(h, "held")
		for i := 0; i < keys; i += 10 {
			k.grant(idleKey(i), 1)
		}
		for range 6 { // each leader sweeps
			leader := s.leader()
			_ = s.Kill(leader)
			s.leader(leader)
			_ = s.Start(leader)
			time.Sleep(61 * time.Second)
		}
		left := k.left()
		if !k.held[0].Held() || left["held"] == 0 || left["floor"] == 0 {
			t.Errorf("held %t; left are %d keys, held at epoch %d and the floor at %d", k.held[0].Held(), len(left), left["held"], left["floor"])
		}
		for i := range keys {
			key := idleKey(i)
			if used := i%10 == 0; used != (left[key] > 0) {
				t.Errorf("%s: used again %t, and at epoch %d now", key, used, left[key])
			}
			before := k.tokens[key]
			if k.grant(key, 1); k.tokens[key] <= before {
				s.caught("epochs", "%s is granted epoch %d after %d", key, k.tokens[key], before)
			}
		}
	})
}

func idleKey(i int) string { return fmt.Sprintf("idle/%03d", i) }

// setFloor has a key with a forgotten floor, that nobody uses.
func (k *tracked) setFloor(h *holder.Holder) {
	k.t.Helper()
	ctx, cancel := within(time.Minute)
	defer cancel()
	l, err := h.Acquire(ctx, "floor")
	if err == nil {
		err = l.Forget(ctx)
	}
	if err == nil {
		err = l.Release(ctx)
	}
	if err != nil {
		k.t.Fatal(err)
	}
}

// left returns the epochs of all keys that have a recork.
func (k *tracked) left() map[string]uint64 {
	k.t.Helper()
	ctx, cancel := within(time.Minute)
	defer cancel()
	left := map[string]uint64{}
	for token := ""; ; {
		page, err := k.client.List(ctx, lease.ListRequest{PageToken: token})
		if err != nil {
			k.t.Fatal(err)
		}
		for _, result := range page.Results {
			left[result.Record.Key] = result.Record.Epoch
		}
		if token = page.NextPageToken; token == "" {
			return left
		}
	}
}
