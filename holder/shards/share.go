package shards

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// MovedError is why the work of a key ends that goes to another replica.
type MovedError struct {
	Key string
	// To is the name of the member that is to have the key, or empty if it is not known:
	// this replica is no member any more.
	To string
}

func (e *MovedError) Error() string {
	if e.To == "" {
		return fmt.Sprintf("%q is moving to another replica: this one is not a member", e.Key)
	}
	return fmt.Sprintf("%q is moving to replica %q", e.Key, e.To)
}

// shares says who is to have which key, as computed last.
type shares struct {
	members  []string
	assigned []int // by key of the set: an index of members
	self     int   // the index of this replica; -1 if it is no member
}

// mine reports whether the key of that index is to be this replica's.
func (s shares) mine(k int) bool { return s.self >= 0 && s.assigned[k] == s.self }

// to returns who is to have the key of that index, if this replica knows.
func (s shares) to(k int) string {
	if s.self < 0 {
		return ""
	}
	return s.members[s.assigned[k]]
}

// shareLoop computes this replica's share whenever that changes, and starts and stops
// shards by it, until ctx ends.
func (r *replica) shareLoop(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	// The shards go on when ctx ends: the holder ends them, and then gives many leases back in
	// one request.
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
		if wait := r.share(works); wait > 0 {
			timer.Reset(wait)
		}
	}
}

// share does what there is to do, and returns after how long it is to be called again at the
// latest; 0 for when something changes.
func (r *replica) share(works context.Context) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	wait := r.countLocked(time.Now())
	if !slices.Equal(r.counted, r.shares.members) {
		r.divideLocked(works)
	}
	r.againLocked(works)
	r.moveLocked()
	return wait
}

// countLocked takes in who is a member: who has gone does not count any more, and who is
// new counts after a delay. It returns how long that has to go.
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

// divideLocked computes the shares anew, starts what is this replica's now, and stops or
// notes what is not any more.
func (r *replica) divideLocked(works context.Context) {
	s := shares{members: r.counted, self: slices.Index(r.counted, r.config.Member)}
	if s.self >= 0 {
		s.assigned = r.keys.assign(s.members)
	}
	r.shares, r.leaving = s, nil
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
	r.log.Info("assigned shards", "members", len(s.members), "own", own, "take", take, "give", len(r.leaving), "keys", len(r.keys.keys))
}

func (r *replica) movedLocked(sh *shard) error {
	return &MovedError{Key: sh.key(), To: r.shares.to(sh.index)}
}

// moveLocked stops the works whose keys go to others, as many at a time as may be.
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

// againLocked starts those of the shards that have ended whose keys are this replica's.
func (r *replica) againLocked(works context.Context) {
	for _, k := range r.ended {
		if r.shares.mine(k) && r.shards[r.keys.keys[k]] == nil {
			r.startLocked(works, k)
		}
	}
	r.ended = nil
}
