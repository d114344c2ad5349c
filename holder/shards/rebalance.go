package shards

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// MovedError is the cancellation cause of work whose key was reassigned to another replica.
type MovedError struct {
	Key string
	// To is the member that receives the key. It is empty if this replica is no longer a member.
	To string
}

func (e *MovedError) Error() string {
	if e.To == "" {
		return fmt.Sprintf("%q is moving to another replica: this one is not a member", e.Key)
	}
	return fmt.Sprintf("%q is moving to replica %q", e.Key, e.To)
}

// assignment maps keys to members.
type assignment struct {
	members  []string
	assigned []int // member index by key index
	self     int   // this replica's index, or -1 if it is not a member
}

// mine reports whether key k is assigned to this replica.
func (s assignment) mine(k int) bool { return s.self >= 0 && s.assigned[k] == s.self }

// to returns the member that key k is assigned to, or "" if unknown.
func (s assignment) to(k int) string {
	if s.self < 0 {
		return ""
	}
	return s.members[s.assigned[k]]
}

// rebalanceLoop starts and stops shards as the assignment changes, until ctx ends.
func (r *replica) rebalanceLoop(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	// Shards outlive ctx, so that the holder can stop them and release their leases in batches.
	works := context.WithoutCancel(ctx)
	for {
		select {
		case <-r.wake:
		case <-timer.C:
		case <-ctx.Done():
			return
		}
		if ctx.Err() != nil {
			return
		}
		if wait := r.rebalance(works); wait > 0 {
			timer.Reset(wait)
		}
	}
}

// rebalance reconciles the shards with the membership. It returns the time until it must run again,
// or 0 if only a change requires that.
func (r *replica) rebalance(works context.Context) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	wait := r.countLocked(time.Now())
	if !slices.Equal(r.counted, r.assignment.members) || r.selfLocked() != r.assignment.self {
		r.reassignLocked(works)
	}
	r.restartLocked(works)
	r.moveLocked()
	return wait
}

// selfLocked returns this replica's index among the counted members, or -1. The name is not enough,
// since another process may be using it. A fenced membership lease counts until one is seen to.
func (r *replica) selfLocked() int {
	if r.membership.lease == nil {
		return -1
	}
	return slices.Index(r.counted, r.config.Member)
}

// countLocked drops departed members immediately and admits new ones after the join delay. It
// returns the rest of that delay.
func (r *replica) countLocked(now time.Time) time.Duration {
	live, others := r.members.split(r.keys.id)
	slices.Sort(live)
	slices.Sort(others)
	if !slices.Equal(others, r.others) {
		r.log.Warn("ignoring members with a different key list", "members", others)
		r.others = others
	}
	isLive := func(name string) bool { _, found := slices.BinarySearch(live, name); return found }
	r.counted = slices.DeleteFunc(slices.Clone(r.counted), func(name string) bool { return !isLive(name) })
	switch {
	case len(r.counted) == len(live):
		r.countAt = time.Time{}
		return 0
	case r.countAt.IsZero():
		r.countAt = now.Add(r.config.JoinDelay)
	case !now.Before(r.countAt):
		r.counted, r.countAt = live, time.Time{}
		return 0
	}
	return r.countAt.Sub(now)
}

// reassignLocked recomputes the assignment, starts the shards gained, and stops those lost or
// queues them to move.
func (r *replica) reassignLocked(works context.Context) {
	s := assignment{members: r.counted, self: r.selfLocked()}
	if s.self >= 0 {
		s.assigned = r.keys.assign(s.members)
	}
	r.assignment, r.leaving = s, nil
	own, take := 0, 0
	for k, key := range r.keys.keys {
		sh, mine := r.shards[key], s.mine(k)
		if mine {
			own++
		}
		switch {
		case mine && sh == nil:
			take++
			r.startLocked(works, k)
		case sh == nil:
		case mine || sh.state != Working:
			sh.leaving = false
			if !mine {
				sh.stopLocked(r.movedLocked(sh))
			}
		default:
			sh.leaving = true
			r.leaving = append(r.leaving, sh)
		}
	}
	r.log.Info("assigned shards", "members", len(s.members), "assigned", own, "acquiring", take, "releasing", len(r.leaving), "keys", len(r.keys.keys))
}

func (r *replica) movedLocked(sh *shard) error {
	return &MovedError{Key: sh.key(), To: r.assignment.to(sh.index)}
}

// moveLocked cancels the work of reassigned keys, up to MaxMoves at a time.
func (r *replica) moveLocked() {
	for len(r.leaving) > 0 && r.moving < r.config.MaxMoves {
		sh := r.leaving[0]
		r.leaving = r.leaving[1:]
		if sh.leaving && !sh.stopped {
			r.moving++
			sh.state = Moving
			sh.stopLocked(r.movedLocked(sh))
		}
	}
}

// restartLocked restarts ended shards that are assigned to this replica.
func (r *replica) restartLocked(works context.Context) {
	for _, k := range r.ended {
		if r.assignment.mine(k) && r.shards[r.keys.keys[k]] == nil {
			r.startLocked(works, k)
		}
	}
	r.ended = nil
}
