package sim

import (
	"strings"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// tracked is a cluster of which the scenario knows what it has granted.
type tracked struct {
	*stage
	client *client.Client
	tokens map[string]uint64 // the highest epoch of each key
	held   []*holder.Lease
}

// track returns s once it serves, and a function that closes its client.
func track(s *stage) (k *tracked, closeClient func()) {
	s.t.Helper()
	s.leader()
	c, err := s.Client()
	if err != nil {
		s.t.Fatal(err)
	}
	return &tracked{stage: s, client: c, tokens: map[string]uint64{}}, func() { _ = c.Close() }
}

// grant grants a key n times, and has it be free then.
func (k *tracked) grant(key string, n int) {
	k.t.Helper()
	ctx, cancel := within(time.Minute)
	defer cancel()
	for range n {
		a, err := k.client.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: "o", TTL: time.Minute, Attributes: map[string]string{"padding": strings.Repeat("x", 4000)}})
		if err != nil {
			k.t.Fatal(err)
		}
		if _, err := k.client.Release(ctx, lease.ReleaseRequest{Key: key, Owner: "o", Epoch: a.Record.Epoch}); err != nil {
			k.t.Fatal(err)
		}
		k.tokens[key] = a.Record.Epoch
	}
}

func (k *tracked) hold(h *holder.Holder, key string) {
	k.t.Helper()
	ctx, cancel := within(time.Minute)
	defer cancel()
	l, err := h.Acquire(ctx, key)
	if err != nil {
		k.t.Fatal(err)
	}
	k.held, k.tokens[key] = append(k.held, l), l.Epoch()
}
