package holder

import (
	"sync/atomic"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/lease"
)

// State is the state of a lease, as its holder sees it.
type State string

// Lease states. A lease starts as held. A fenced lease can return to held with the same epoch.
// Releasing and closed become released once the lease has ended at the store. Lost and released are
// final.
const (
	StateHeld      State = "held"
	StateFenced    State = "fenced"    // past the local deadline; see [lease.ReasonExpiredLocally]
	StateLost      State = "lost"      // see [lease.ReasonLost]
	StateReleasing State = "releasing" // ended locally, not yet confirmed by the store
	StateReleased  State = "released"  // released at the store
	StateClosed    State = "closed"    // left to expire by [Holder.Close]
)

// Change is a state transition of a lease; see [Config.OnChange].
type Change struct {
	Lease *Lease
	State State
	// Fence says why the lease is not held. It is nil if the lease is held.
	Fence *lease.FencedError
}

// stateOf translates a phase of the holder's internal state machine to the public state. It returns "" for a
// lease that has not been granted yet.
func stateOf(p core.Phase) State {
	switch p {
	case core.Held:
		return StateHeld
	case core.Fenced:
		return StateFenced
	case core.Evicted, core.Lost:
		return StateLost
	case core.Releasing:
		return StateReleasing
	case core.Released:
		return StateReleased
	case core.Closed:
		return StateClosed
	default:
		return ""
	}
}

// Stats holds a holder's counters since [New].
type Stats struct {
	// Leases is the number of leases that are currently held or fenced.
	Leases int
	// Acquired counts grants. The others count state transitions, so one lease can appear in
	// several. Releasing minus Released is the number of unconfirmed releases.
	Acquired, Fenced, Resumed, Lost, Releasing, Released, Closed uint64
	// Renewed counts successful renewals. Failed counts retryable renewal failures, and acquire
	// attempts that no node served. A renewal of the session counts once, however many leases it extends.
	Renewed, Failed uint64
	// Requests counts calls to the store.
	Requests uint64
}

// callCounts has the counters of [Stats] that are about calls to the store.
type callCounts struct{ renewed, failed, requests atomic.Uint64 }

// Stats returns the current counters.
func (h *Holder) Stats() (s Stats) {
	h.step(func(c *core.Core) {
		s = h.recorder.changes
		s.Leases = c.Active()
	})
	s.Renewed = h.calls.renewed.Load()
	s.Failed = h.calls.failed.Load()
	s.Requests = h.calls.requests.Load()
	return s
}
