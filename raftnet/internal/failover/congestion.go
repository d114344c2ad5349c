package failover

import (
	"slices"
	"time"
)

// congestion remembers the leaders that stalled while a large request kept arriving.
//
// One such leader may have a bad link, so it is replaced. If maxCongestedLeaders in a row stall like that,
// all links are slow, and another election would only restart the transfer. [suspicionBackoff] would not
// slow these elections down: each new leader commits some small entries first, and so seems to work.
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
