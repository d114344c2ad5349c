package sim

import (
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// tracked is a scenario that records its grants.
type tracked struct {
	*scenario
	client *client.Client
	tokens map[string]uint64 // the highest epoch of each key
	held   []*holder.Lease
}

// track returns s once it serves, and a function that closes its client.
func track(s *scenario) (k *tracked, closeClient func()) {
	s.t.Helper()
	s.leader()
	c, err := s.Client()
	require.NoError(s.t, err)
	return &tracked{scenario: s, client: c, tokens: map[string]uint64{}}, func() { _ = c.Close() }
}

// grant acquires and releases key n times.
func (k *tracked) grant(key string, n int) {
	k.t.Helper()
	ctx, cancel := withTimeout(time.Minute)
	defer cancel()
	for range n {
		a, err := k.client.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: "o", TTL: time.Minute, Attributes: map[string]string{"padding": strings.Repeat("x", 4000)}})
		require.NoError(k.t, err)
		_, err = k.client.Release(ctx, lease.ReleaseRequest{Key: key, Owner: "o", Epoch: a.Record.Epoch})
		require.NoError(k.t, err)
		k.tokens[key] = a.Record.Epoch
	}
}

func (k *tracked) hold(h *holder.Holder, key string) {
	k.t.Helper()
	ctx, cancel := withTimeout(time.Minute)
	defer cancel()
	l, err := h.Acquire(ctx, key)
	require.NoError(k.t, err)
	k.held, k.tokens[key] = append(k.held, l), l.Epoch()
}
