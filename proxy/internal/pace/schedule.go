package pace

import (
	"container/heap"
	"math"
	"slices"
	"sync/atomic"
	"time"
)

// burst is the cost that a quiet flow can have served ahead of the busy ones: enough for a TLS handshake and a request.
const burst = 32

// Flow is a source of work, such as a connection or a tenant. It belongs to one [Queue]. The zero value is ready.
type Flow struct {
	used    float64      // the cost that it has been served, on the scale of schedule.fairUse
	waiters []waiter     // oldest first
	refund  atomic.Int64 // to be taken off used, when the flow is next served or queued
}

type waiter struct {
	cost   Cost
	since  time.Duration // on schedule.clock
	result chan bool
}

// usedAfterNext orders the flows that have waiters. Among equal flows, it puts cheap work first.
func (f *Flow) usedAfterNext() float64 { return f.used + float64(f.waiters[0].cost) }

func (f *Flow) wakeOldest(result bool) {
	f.waiters[0].result <- result
	f.waiters = f.waiters[1:]
	if len(f.waiters) == 0 {
		f.waiters = nil // frees the array
	}
}

// schedule decides which work of a queue begins in which round, by fair queuing. It never blocks.
type schedule struct {
	perRound Cost
	timeout  time.Duration

	round   uint64
	clock   time.Duration // the sum of the rounds' durations
	left    Cost          // of this round. Invariant: if it is positive, nothing waits.
	fairUse float64       // what a flow would have used if it had always been waiting
	waiting flowHeap      // the flows that have waiters
}

func newSchedule(perRound Cost, timeout time.Duration) schedule {
	return schedule{perRound: perRound, timeout: timeout, left: perRound, fairUse: burst}
}

// hasEnough is false once the next round should be prepared. That is early, so that a light load never waits.
func (s *schedule) hasEnough() bool { return s.left > s.perRound/4 }

// add returns nil if the work may begin now, and otherwise the channel that receives the decision.
func (s *schedule) add(f *Flow, cost Cost) <-chan bool {
	if s.left > 0 {
		s.left -= cost
		f.refund.Store(0) // nothing counts while there is enough for all
		return nil
	}
	result := make(chan bool, 1)
	f.waiters = append(f.waiters, waiter{cost: cost, since: s.clock, result: result})
	if len(f.waiters) == 1 {
		s.settle(f)
		heap.Push(&s.waiting, f)
	}
	return result
}

// settle applies the refund of f, and limits what f has saved up.
func (s *schedule) settle(f *Flow) {
	refund := f.refund.Swap(0)
	f.used = max(f.used-float64(refund), s.fairUse-burst)
}

func (s *schedule) beginRound(perRound Cost, elapsed time.Duration) {
	s.round++
	s.clock += elapsed
	s.perRound = perRound
	// Expensive work takes several rounds.
	s.left = min(s.left, 0) + perRound
	s.serve()
	if s.timeout > 0 {
		s.expire()
	}
}

// open lets all work begin, now and later.
func (s *schedule) open() {
	s.left = math.MaxInt
	s.serve()
}

func (s *schedule) serve() {
	// fairUse advances even if only new flows are served, so that those cannot starve the others. It does so at half
	// of a flow's share, so that busy flows use up their burst.
	share := 0.5 / float64(max(1, len(s.waiting)))
	for s.left > 0 && len(s.waiting) > 0 {
		f := s.waiting[0]
		cost := f.waiters[0].cost
		s.left -= cost
		s.fairUse = max(f.used, s.fairUse+share*float64(cost))
		f.used += float64(cost)
		s.settle(f)
		f.wakeOldest(true)
		if len(f.waiters) == 0 {
			heap.Pop(&s.waiting)
		} else {
			heap.Fix(&s.waiting, 0)
		}
	}
}

func (s *schedule) expire() {
	for _, f := range s.waiting {
		for len(f.waiters) > 0 && s.clock-f.waiters[0].since >= s.timeout {
			f.wakeOldest(false)
		}
	}
	s.waiting = slices.DeleteFunc(s.waiting, func(f *Flow) bool { return len(f.waiters) == 0 })
	heap.Init(&s.waiting)
}

// flowHeap implements [heap.Interface], with the flow to serve next on top.
type flowHeap []*Flow

func (h *flowHeap) Len() int           { return len(*h) }
func (h *flowHeap) Less(i, j int) bool { return (*h)[i].usedAfterNext() < (*h)[j].usedAfterNext() }
func (h *flowHeap) Swap(i, j int)      { (*h)[i], (*h)[j] = (*h)[j], (*h)[i] }
func (h *flowHeap) Push(f any)         { *h = append(*h, f.(*Flow)) }

func (h *flowHeap) Pop() any {
	last := len(*h) - 1
	f := (*h)[last]
	*h = slices.Delete(*h, last, last+1)
	return f
}
