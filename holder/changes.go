package holder

import (
	"sync/atomic"

	"github.com/leasenode/leasenode/lease"
)

// State is the state of a lease, as its holder sees it.
type State string

// The states. A lease begins as held. From fenced it can return to held, under the same epoch.
// From releasing and closed it changes to released once the store no longer has it. Lost and
// released are final.
const (
	StateHeld      State = "held"
	StateFenced    State = "fenced"    // at the local deadline: see [lease.ReasonExpiredLocally]
	StateLost      State = "lost"      // see [lease.ReasonLost]
	StateReleasing State = "releasing" // it has stopped here, and the store may have it yet: see [lease.ReasonReleased]
	StateReleased  State = "released"  // the store has it back, has ended it before, or keeps it for [WithAtLeast]
	StateClosed    State = "closed"    // by [Holder.Close]; the store has it until its end: see [lease.ReasonClosed]
)

// Change is one change of one lease.
type Change struct {
	Lease *Lease
	State State
	// Fence says why the lease is not held. It is nil if the lease is held.
	Fence *lease.FencedError
}

func (l *Lease) stateLocked() State {
	switch {
	case l.fence == nil:
		return StateHeld
	case l.fence.Reason == lease.ReasonLost:
		return StateLost
	case l.fence.Reason == lease.ReasonExpiredLocally:
		return StateFenced
	case l.ended:
		return StateReleased
	case l.fence.Reason == lease.ReasonClosed:
		return StateClosed
	default:
		return StateReleasing
	}
}

// Stats counts what a holder has done since [New].
type Stats struct {
	// Leases is the number of leases that are neither lost nor given up.
	Leases int
	// Acquired counts grants. Fenced, Resumed, Lost, Releasing, Released and Closed count
	// changes of state, so one lease can count in several. Releasing less Released is the number
	// of leases whose release was not confirmed.
	Acquired, Fenced, Resumed, Lost, Releasing, Released, Closed uint64
	// Renewed counts successful renewals. Failed counts those that failed and are retried, and
	// tries to acquire that were not served.
	Renewed, Failed uint64
	// Requests counts the calls of the store. One call can renew up to 1,000 leases.
	Requests uint64
}

type counts struct {
	acquired, fenced, resumed, lost, releasing, released, closed, renewed, failed, requests atomic.Uint64
}

// Stats returns the present counts.
func (h *Holder) Stats() Stats {
	h.mu.Lock()
	leases := len(h.leases)
	h.mu.Unlock()
	c := &h.counts
	return Stats{
		Leases: leases, Acquired: c.acquired.Load(), Fenced: c.fenced.Load(), Resumed: c.resumed.Load(),
		Lost: c.lost.Load(), Releasing: c.releasing.Load(),
		Released: c.released.Load(), Closed: c.closed.Load(), Renewed: c.renewed.Load(), Failed: c.failed.Load(), Requests: c.requests.Load(),
	}
}
