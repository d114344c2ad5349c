package failover

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file decides when the [Detector] pings each member. It runs in rounds: slowly while the detector's verdict
// is that the leader works, and quickly while this node is "leaderless".
//
// A [link] is the state of the pings to one member, which its own pingLoop sends. Its silence is how long a
// response has been overdue.

const (
	// The leader is pinged every leaderPingInterval, and other members every followerPingInterval. While there is no
	// leader, all are pinged every leaderlessPingInterval.
	leaderPingInterval     = 100 * time.Millisecond
	leaderlessPingInterval = 50 * time.Millisecond
	followerPingInterval   = 200 * time.Millisecond
	// The other nodes notice a failure at about the same time. To learn of that quickly, a node that has just
	// become leaderless pings them every burstPingInterval, for burstDuration.
	burstPingInterval = 2 * time.Millisecond
	burstDuration     = 60 * time.Millisecond
)

// updateLinksLocked stops pinging the nodes that were removed, and starts pinging new members.
func (d *Detector) updateLinksLocked(ctx context.Context, members []raft.Server) {
	for id, l := range d.links {
		if _, member := suffrage(members, id); !member {
			l.stop()
			delete(d.links, id)
		}
	}
	for _, m := range members {
		if id := string(m.ID); id != d.cfg.ID && d.links[id] == nil {
			ctx, stop := context.WithCancel(ctx)
			l := &link{id: id, due: make(chan struct{}, 1), stop: stop}
			d.links[id] = l
			d.wg.Go(func() { d.pingLoop(ctx, l) })
		}
	}
}

// pingLocked starts the pings that are due, and returns the time of the next round.
func (d *Detector) pingLocked(s Status, now time.Time) time.Time {
	threshold := d.thresholdLocked(s, d.cfg.MinSilence)
	next := now.Add(d.roundDelayLocked(now))

	for _, l := range d.links {
		// A leader counts as failed once its silence reaches the threshold. Wake up early if a member would get there
		// before the next round.
		if left := threshold - l.silence(); left > 0 && left < next.Sub(now) {
			next = now.Add(left)
		}
		sinceLastPing := now.Sub(l.dueAt)
		if sinceLastPing >= d.pingSpacingLocked(l, now) {
			d.startPingLocked(s, l, now)
		}
	}
	return next
}

// roundDelayLocked returns the time until the next round of pings. Just after a leader has failed, rounds come in a
// rapid burst, to learn quickly that the other nodes have noticed too.
func (d *Detector) roundDelayLocked(now time.Time) time.Duration {
	switch {
	case !d.verdict.leaderless():
		return wakeup.Delay(now, leaderPingInterval)
	case now.Sub(d.verdict.leaderlessAt) < burstDuration:
		return burstPingInterval
	default:
		return leaderlessPingInterval
	}
}

// pingSpacingLocked returns the shortest time between two pings over l. Without a leader, that is every round, except
// that a member whose connection fails is left out of the burst. With a leader, the leader is pinged every round, and
// the followers less often.
func (d *Detector) pingSpacingLocked(l *link, now time.Time) time.Duration {
	// With a leader, rounds fall on multiples of leaderPingInterval, so two can be slightly less than an interval
	// apart. Without the slack, such a round would skip its ping.
	const slack = leaderPingInterval / 2
	switch {
	case d.verdict.leaderless() && l.failures == 0:
		return d.roundDelayLocked(now)
	case d.verdict.leaderless():
		return leaderlessPingInterval
	case l.id == d.verdict.leader:
		return leaderPingInterval - slack
	default:
		return followerPingInterval - slack
	}
}

// startPingLocked tells the pingLoop of l to send a ping, and records when the response is due.
func (d *Detector) startPingLocked(s Status, l *link, now time.Time) {
	l.dueAt = now
	if l.waitingSince.IsZero() {
		// No earlier ping is outstanding, so silence starts when this one's response is due, a round trip from now.
		// Each of the two nodes measures its round trip to a quorum. Take the shorter, so that the member gets extra
		// time only if both find the network slow. The due time is not revised if the network recovers, because this
		// ping would still be delayed.
		expectedRoundTrip := min(d.quorumRoundTripLocked(s), l.report.QuorumRoundTrip)
		l.waitingSince = now.Add(expectedRoundTrip)
	}
	wakeup.Signal(l.due)
}
