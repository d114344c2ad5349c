package httproute

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/holder/ondemand"
)

// A [relay] forwards a request to the replica that owns its key. This file decides when to stop waiting for the
// response.
//
// A handler may take any time, so there is no fixed timeout. But if the owner's host is lost, no response or error
// ever arrives. The lease tells the two cases apart: the relay waits for as long as that replica owns the key. Once
// the replica has lost the key, the relay gives up if the replica stays silent.

// How long a former owner may be silent.
const (
	// peerSilence applies if the former owner is still a member of the service. It has then handed the key over, and
	// its response may be on the way. The time counts from when the relay has noticed the change of owner.
	peerSilence = 5 * time.Second
	// lostHostSilence applies if the former owner is no longer a member of the service.
	lostHostSilence = time.Second
)

// minOwnerCheck is the shortest time between two checks of a relay's owner. They use the replica's cache.
const minOwnerCheck = 200 * time.Millisecond

// watchOwner ends r if the replica at address loses the key and falls silent. It returns when ctx ends.
func (rt *Router[T]) watchOwner(ctx context.Context, r *relay, address string) {
	replaced := rt.awaitReplacement(ctx, r.forwarder.key, address)
	if !replaced {
		return
	}
	r.endStreams() // closes a relayed WebSocket

	replacedAt := time.Now()
	for retry.Sleep(ctx, minOwnerCheck) {
		silence := r.silence.elapsed()
		silenceSinceReplaced := min(silence, time.Since(replacedAt))
		if silenceSinceReplaced >= peerSilence || (silence >= lostHostSilence && !rt.replica.IsPeer(address)) {
			r.w.cancel(errOwnerReplaced)
		}
	}
}

// awaitReplacement polls the owner of key. It returns true once that is no longer the replica at address, or false
// when ctx ends.
func (rt *Router[T]) awaitReplacement(ctx context.Context, key, address string) bool {
	checks := retry.Backoff{Initial: minOwnerCheck, Max: ondemand.MaxAddressAge, Multiplier: 1.05}
	for n := 0; checks.Sleep(ctx, n); n++ {
		route, err := rt.replica.Resolve(ctx, key)
		if err != nil {
			continue
		}
		route.Done()
		if route.Address != address {
			return true
		}
	}
	return false
}

// stopwatch is safe for concurrent use. The zero value is stopped.
type stopwatch struct{ startedAt atomic.Pointer[time.Time] }

func (s *stopwatch) restart() { s.startedAt.Store(new(time.Now())) }

func (s *stopwatch) stop() { s.startedAt.Store(nil) }

// elapsed returns the time since restart, or 0 if s is stopped.
func (s *stopwatch) elapsed() time.Duration {
	startedAt := s.startedAt.Load()
	if startedAt == nil {
		return 0
	}
	return time.Since(*startedAt)
}
