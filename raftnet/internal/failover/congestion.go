package failover

import (
	"slices"
	"time"
)

// congestion prevents endless elections when all links between the nodes lack bandwidth.
//
// A leader can stall, that is, commit nothing, because a large request is still on its way to this follower. That
// leader's own link may be bad, so the failure detector replaces it. But if maxCongestedLeaders in a row stall like
// that, all links are slow, and another leader would only have to send the same data again.
//
// The usual backoff between elections, [suspicionBackoff], does not help here. Each new leader commits some small
// entries first, which resets that backoff.
type congestion struct {
	leaders []string // in order, without consecutive duplicates
	lastAt  time.Time
}

const maxCongestedLeaders = 3

// congestionMemory is how long the detector remembers a leader that stalled while it sent a large request.
const congestionMemory = 10 * time.Minute

// record notes that leader is stalled while it sends a large request.
func (c *congestion) record(leader string) {
	if time.Since(c.lastAt) > congestionMemory {
		c.leaders = nil
	}
	c.lastAt = time.Now()
	if len(c.leaders) < maxCongestedLeaders {
		c.leaders = slices.Compact(append(c.leaders, leader))
	}
}

func (c *congestion) affectsAllLinks() bool { return len(c.leaders) >= maxCongestedLeaders }
