package watch

import (
	"context"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// progressTimer decides when a watch without events sends a progress message, which has only the watch's position. It
// tells the client that the watch still works, and that there were no events.
//
// A node without a leader may be missing events, so the timer also fails the watch if that lasts.
type progressTimer struct {
	node     *Config // node.Serving reports whether this node knows a leader
	interval time.Duration
	timer    *time.Timer

	hasSent             bool // the watch has sent a message
	lastSentAt          time.Time
	leaderlessIntervals int // intervals in a row that ended without a known leader
}

func newProgressTimer(node *Config, interval time.Duration) *progressTimer {
	return &progressTimer{node: node, interval: interval, timer: time.NewTimer(interval)}
}

func (p *progressTimer) stop() { p.timer.Stop() }

// noteSent starts a new interval if a message was sent.
func (p *progressTimer) noteSent(sent sentMessage) {
	if sent == sentNothing {
		return
	}
	p.hasSent = true
	p.lastSentAt = time.Now()
	if sent == sentEvents {
		p.leaderlessIntervals = 0
	}
}

// isDue reports whether it is time for a progress message.
func (p *progressTimer) isDue() bool {
	if !p.hasSent {
		// Withhold the first message while there is no leader, because the client would conclude that it has found a
		// working node.
		return p.node.Serving()
	}
	return time.Since(p.lastSentAt) >= p.interval
}

// wait returns when events are ready, or at the end of the interval.
func (p *progressTimer) wait(ctx context.Context, eventsReady <-chan struct{}) error {
	left := p.interval - time.Since(p.lastSentAt)
	if left <= 0 { // a progress message was due but withheld, so try again after a full interval
		left = p.interval
	}
	p.timer.Reset(left)

	select {
	case <-eventsReady:
		return nil
	case <-p.timer.C:
		return p.endInterval()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// endInterval fails if two intervals in a row have ended without a known leader. A single such interval may be due to
// an election. After two, this node may be partitioned.
func (p *progressTimer) endInterval() error {
	if p.node.Serving() {
		p.leaderlessIntervals = 0
		return nil
	}
	p.leaderlessIntervals++
	if p.leaderlessIntervals > 1 {
		return fmt.Errorf("node %q has lost the leader: %w", p.node.ID, lease.ErrUnavailable)
	}
	return nil
}
