// Package failback decides when a working leader hands over to a candidate with a higher priority. Nodes use it for
// Raft's leadership, and replicas for their listed keys.
//
// Priorities play no part in a takeover, so a preferred candidate that keeps failing cannot keep a healthy one from
// working. It can only interrupt it, and each handover that does not last doubles the wait for the next.
//
// The leader keeps that wait, so a restart of the candidate resets nothing. It keeps one for each priority, so a failing
// candidate does not delay those with another, and an operator can end the wait by changing the candidate's priority.
package failback

import (
	"cmp"
	"slices"
	"time"
)

const (
	// MaxPriority is the highest priority. The lowest, and the default, is 0.
	MaxPriority = 100

	// MinWait is how long a candidate must be fit before it is due, if no handover to its priority has failed.
	MinWait = 10 * time.Second
	// Lasting is the time after which a handover counts as a success, and the wait returns to MinWait.
	Lasting = 16 * time.Minute
	// MaxWait is the longest wait.
	MaxWait = 4 * time.Hour

	// costFactor lets the wait grow beyond Lasting if failures are slow. A candidate that hangs for a minute whenever it
	// leads then costs about 1% of its first day.
	costFactor = 200
	// maxExcuses is how many orderly restarts in a row, each within Lasting, are not yet a restart loop.
	maxExcuses = 10
)

// Candidate is a peer that is fit to lead, and has a higher priority than the caller.
type Candidate struct {
	// Name is unique among the candidates.
	Name     string
	Priority int
}

// Plan says when to hand over to a candidate, if it stays fit.
type Plan struct {
	Candidate
	// DueAt is the time from which the caller should hand over.
	DueAt time.Duration
	// Delayed means that the candidate waits longer than [MinWait], because a handover has not lasted.
	Delayed bool
	// New means that the previous call of [Tracker.Observe] did not have the candidate. The caller can log the plan then.
	New bool

	fitSince time.Duration
}

// Tracker is the state of one possible leader. Times are on a monotonic clock. The zero value is ready to use. It is not
// safe for concurrent use.
type Tracker struct {
	plans   map[Candidate]Plan
	records [MaxPriority + 1]record
}

// record is the history of the handovers to one priority.
type record struct {
	wait time.Duration // 0 means MinWait
	// unjudged means that no candidate with this priority has appeared since handedOverAt.
	unjudged     bool
	handedOverAt time.Duration
	excuses      int // since wait was last reset
}

// Observe takes all candidates, or none while the caller does not lead. It returns a plan for each, the highest priority
// first. A candidate that one call omits starts its wait again. Call it about once a second, or more often.
func (t *Tracker) Observe(now time.Duration, candidates []Candidate) []Plan {
	previous := t.plans
	t.plans = nil
	plans := make([]Plan, 0, len(candidates))
	for _, c := range candidates {
		plan, known := previous[c]
		if !known {
			wait := t.recordOf(c).judge(now)
			plan = Plan{Candidate: c, DueAt: now + wait, Delayed: wait > MinWait, fitSince: now}
		}
		plan.New = !known
		if t.plans == nil {
			t.plans = map[Candidate]Plan{}
		}
		t.plans[c] = plan
		plans = append(plans, plan)
	}
	slices.SortFunc(plans, func(a, b Plan) int {
		return cmp.Or(cmp.Compare(b.Priority, a.Priority), cmp.Compare(a.Name, b.Name))
	})
	for i := range plans {
		plans[i].DueAt = dueAfterBetter(t.plans[plans[i].Candidate], plans[:i])
	}
	return plans
}

// dueAfterBetter postpones a plan by up to MinWait if that saves a second handover, as when several peers start together.
func dueAfterBetter(p Plan, better []Plan) time.Duration {
	dueAt := p.DueAt
	for _, b := range better {
		if b.Priority > p.Priority && !b.Delayed && b.fitSince <= p.DueAt {
			dueAt = max(dueAt, min(b.DueAt, p.DueAt+MinWait))
		}
	}
	return dueAt
}

// HandOver records that the caller tries to hand over to c. It stays due, for a caller that has further keys to give.
// After a failure, call [Tracker.Interrupt].
func (t *Tracker) HandOver(now time.Duration, c Candidate) {
	r := t.recordOf(c)
	r.unjudged = true
	r.handedOverAt = now
}

// Excuse records that c is shutting down in good order, so the end of the latest handover to it does not lengthen its
// wait. Call it before c is a candidate again. Repeated calls count once.
func (t *Tracker) Excuse(now time.Duration, c Candidate) {
	if r := t.recordOf(c); r.unjudged && now-r.handedOverAt < Lasting && r.excuses < maxExcuses {
		r.unjudged = false
		r.excuses++
	}
}

// Interrupt starts the wait of c again, as if a call of [Tracker.Observe] had omitted it.
func (t *Tracker) Interrupt(c Candidate) { delete(t.plans, c) }

// recordOf accepts any priority, because peers report it.
func (t *Tracker) recordOf(c Candidate) *record {
	return &t.records[min(max(c.Priority, 0), MaxPriority)]
}

// judge returns the wait of a candidate that has appeared. The latest handover has lasted until now at most.
func (r *record) judge(now time.Duration) time.Duration {
	lasted := now - r.handedOverAt
	switch {
	case r.unjudged && lasted < Lasting:
		r.wait = min(2*max(r.wait, MinWait), max(Lasting, costFactor*lasted), MaxWait)
	case r.unjudged, lasted >= r.wait+MaxWait: // the handover has lasted, or its failure is long past
		r.wait, r.excuses = 0, 0
	}
	r.unjudged = false
	return max(r.wait, MinWait)
}
