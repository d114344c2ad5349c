package failover

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file decides when the [Detector] pings each member. The detector wakes up periodically, and each such "round"
// starts the pings that are due. Rounds are slow while the leader works, and fast while this node is "leaderless",
// which means that it sees no working leader.
//
// A [link] is the state of the pings to one member. Its silence is how long a response has been overdue.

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
	threshold := d.thresholdLocked(s, d.leaderSilenceLocked(s))
	pace := d.paceLocked(now)
	next := now.Add(pace.roundDelay(now))

	for _, l := range d.links {
		// A leader counts as failed once its silence reaches the threshold. Wake up early if a member would get there
		// before the next round.
		if left := threshold - l.silence(); left > 0 && left < next.Sub(now) {
			next = now.Add(left)
		}
		sinceLastPing := now.Sub(l.lastPingAt)
		if sinceLastPing >= d.pingSpacingLocked(l, pace) {
			d.startPingLocked(s, l, now)
		}
	}
	return next
}

// pace is how often the detector pings.
type pace uint8

const (
	paceSteady     pace = iota // this node suspects no failure
	paceBurst                  // it has been leaderless for less than burstDuration
	paceLeaderless             // it has been leaderless for longer
)

func (d *Detector) paceLocked(now time.Time) pace {
	switch {
	case !d.verdict.leaderless():
		return paceSteady
	case now.Sub(d.verdict.leaderlessAt) < burstDuration:
		return paceBurst
	default:
		return paceLeaderless
	}
}

// roundDelay returns the time until the next round.
func (p pace) roundDelay(now time.Time) time.Duration {
	switch p {
	case paceSteady:
		return wakeup.Delay(now, leaderPingInterval)
	case paceBurst:
		return burstPingInterval
	default:
		return leaderlessPingInterval
	}
}

// pingSpacingLocked returns the shortest time between two pings over l. A round that comes sooner skips l.
func (d *Detector) pingSpacingLocked(l *link, p pace) time.Duration {
	// Rounds are not exactly on time. If steady rounds run at 101 ms and 200 ms, they are only 99 ms apart. Without the
	// slack, the second round would skip its ping to the leader.
	const slack = leaderPingInterval / 2
	switch {
	case p == paceSteady && l.id == d.verdict.leader:
		return leaderPingInterval - slack
	case p == paceSteady:
		return followerPingInterval - slack
	case p == paceBurst && l.failures == 0: // a member whose connection fails is left out of the burst
		return burstPingInterval
	default:
		return leaderlessPingInterval
	}
}

// startPingLocked tells the pingLoop of l to send a ping, and records when the response is due.
func (d *Detector) startPingLocked(s Status, l *link, now time.Time) {
	l.lastPingAt = now
	if l.responseDueAt.IsZero() {
		// No earlier ping is outstanding. The due time stays fixed even if the network then gets faster, because that
		// does not speed up a ping that is already on its way.
		l.responseDueAt = now.Add(d.expectedRoundTripLocked(s, l))
	}
	wakeup.Signal(l.due)
}

// expectedRoundTripLocked returns how long a ping over l may take before it is overdue.
//
// This node and the member each measure their own round trip to a quorum, and the shorter one counts. If both measure
// 400 ms, the whole network is slow, and the member gets that long. If one measures 400 ms and the other 2 ms, only the
// first node's connection is slow, and the member gets 2 ms.
func (d *Detector) expectedRoundTripLocked(s Status, l *link) time.Duration {
	ours := d.latestQuorumRoundTripLocked(s)
	theirs := l.report.QuorumRoundTrip
	return min(ours, theirs)
}
