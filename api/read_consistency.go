package api

import (
	"context"
	"fmt"
	"slices"

	"github.com/leasenode/leasenode/lease"
)

// maxTicks limits the ticks for one request. A tick is a log entry that only advances the cluster clock; see
// [readConsistently]. One is enough, unless another lease of the result expires while the tick commits.
const maxTicks = 2

// expirables is the part of a query's result that can expire.
type expirables struct {
	records       []lease.Record
	sessions      []lease.Session // live at committedTime
	committedTime lease.Instant   // the cluster time of the state that was queried
}

// readConsistently runs the query find() with the requested consistency. It returns its result, and the cluster time
// from which remaining times count. A linearizable result must not overstate a lease's remaining time, nor report an
// expiry that a change of leader could undo.
//
// That involves two values of the cluster clock. The committed time is that of the last applied log entry, say 10.0 s.
// The leader's time has run on since then, say to 10.4 s.
//
// A lease that lasts until 11.0 s is live at both times. It is reported as of the leader's time, with 0.6 s left.
//
// A lease that lasts until 10.2 s cannot be reported as expired yet: if this leader crashed, the next would resume the
// clock at 10.0 s, and could renew it. So Tick() first commits the time 10.4 s, and the query is repeated.
//
// In a long list, further leases may expire during every tick. After maxTicks, the result is therefore reported as of
// the committed time. That is still linearizable, because the last tick happened during this request.
func readConsistently[V any](
	ctx context.Context,
	s *leaseServer,
	consistency lease.Consistency,
	find func() (V, expirables, error),
) (view V, asOf lease.Instant, err error) {
	if consistency == lease.Stale {
		s.node.Backend().CountRequest(ctx)
		view, found, err := find()
		return view, found.committedTime, err
	}
	var none V
	if err := s.node.Backend().ConfirmLeadership(ctx); err != nil {
		return none, 0, err
	}
	for ticks := 0; ; ticks++ {
		view, found, err := find()
		if err != nil {
			return none, 0, err
		}

		leaderTime, leads := s.node.Backend().Reading()
		switch {
		case !leads:
			return none, 0, fmt.Errorf("node %q is no longer the leader: %w", s.node.ID, lease.ErrUnavailable)
		case found.unchangedAt(leaderTime):
			return view, max(found.committedTime, leaderTime), nil
		case ticks == maxTicks:
			return view, found.committedTime, nil
		}

		if err := s.node.Backend().Tick(ctx); err != nil {
			return none, 0, err
		}
	}
}

// unchangedAt reports whether nothing in e expires between the committed time and leaderTime.
func (e expirables) unchangedAt(leaderTime lease.Instant) bool {
	for _, record := range e.records {
		if record.ExpiredAt(leaderTime) && !record.ExpiredAt(e.committedTime) {
			return false
		}
	}
	return !slices.ContainsFunc(e.sessions, func(s lease.Session) bool { return s.Until <= leaderTime })
}
