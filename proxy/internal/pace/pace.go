// Package pace gives the work that clients cause a lower priority than the rest of the process, such as renewals.
//
// Go has no priorities: a renewal waits behind every runnable goroutine and every readable socket, several times over.
// So a [Pacer] keeps those few. It lets work begin in rounds of a few milliseconds, and begins the next round as soon
// as the process has caught up. That needs no estimate of the CPU's speed, and leaves no CPU time unused. Work that
// waits for something else, such as a long poll, does not count.
//
// Each kind of work has a [Queue], with its own part of every round. Within a queue, each source of work is a [Flow],
// and the flow that has used the least goes first. Work that no client waits for has a [Background] instead.
package pace

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// Cost estimates CPU time, in units of a small read and its parsing. An error makes rounds longer or shorter, and
// shares less fair, but does not let work pile up.
type Cost int

const (
	// roundCost is what each queue may begin in a full round, for each processor.
	roundCost Cost = 64
	// maxRoundTime is the most that a full round counts toward a timeout. So work times out only behind many rounds of
	// other work, and not because the process was paused, or its machine is busy.
	maxRoundTime = 50 * time.Millisecond
)

// Pacer begins the rounds of its queues.
type Pacer struct {
	perRound Cost
	queues   []*Queue
	wanted   chan struct{} // a queue needs another round
	caughtUp chan struct{} // signaled before each round
}

// New returns a pacer for that many processors.
func New(processors int) *Pacer {
	return &Pacer{perRound: roundCost * Cost(processors), wanted: make(chan struct{}, 1), caughtUp: make(chan struct{}, 1)}
}

// NewQueue adds a queue in which work waits for at most timeout, or without a limit if that is 0. Call it before Run.
func (p *Pacer) NewQueue(timeout time.Duration) *Queue {
	q := &Queue{pacer: p, schedule: newSchedule(p.perRound, timeout)}
	p.queues = append(p.queues, q)
	return q
}

// Run begins rounds until ctx ends. From then on, nothing waits. catchUp must return when the process has done the
// work that is ready, as [Runtime.CatchUp] does.
func (p *Pacer) Run(ctx context.Context, catchUp func() (size float64)) {
	for {
		select {
		case <-p.wanted:
		case <-ctx.Done():
			for _, q := range p.queues {
				q.update((*schedule).open)
			}
			return
		}
		began := time.Now()
		size := catchUp()
		elapsed := time.Since(began)
		wakeup.Signal(p.caughtUp)
		for _, q := range p.queues {
			q.beginRound(size, elapsed)
		}
	}
}

// CatchUp returns when the process has next caught up, or ctx has ended. It must not be called concurrently.
func (p *Pacer) CatchUp(ctx context.Context) {
	select {
	case <-p.caughtUp: // from an earlier round
	default:
	}
	wakeup.Signal(p.wanted)
	wakeup.Await(ctx, p.caughtUp)
}

// Queue paces one kind of work. It is safe for concurrent use.
type Queue struct {
	pacer  *Pacer
	waited atomic.Int64

	mu       sync.Mutex
	schedule schedule
}

// Wait returns true when work of f may begin, or false after the queue's timeout. It takes no context, because a client
// that could cancel its wait could also send more work sooner.
func (q *Queue) Wait(f *Flow, cost Cost) bool {
	var result <-chan bool
	q.update(func(s *schedule) { result = s.add(f, cost) })
	return result == nil || <-result
}

// TakeWaited returns for how long any work has been waiting, since the previous call.
func (q *Queue) TakeWaited() time.Duration { return time.Duration(q.waited.Swap(0)) }

func (q *Queue) beginRound(size float64, elapsed time.Duration) {
	q.update(func(s *schedule) {
		if len(s.waiting) > 0 {
			q.waited.Add(int64(elapsed))
		}
		s.beginRound(Cost(size*float64(q.pacer.perRound)), min(elapsed, time.Duration(size*float64(maxRoundTime))))
	})
}

func (q *Queue) update(change func(*schedule)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	hadEnough, round := q.schedule.hasEnough(), q.schedule.round
	change(&q.schedule)
	firstInRound := hadEnough || round != q.schedule.round
	if firstInRound && !q.schedule.hasEnough() {
		wakeup.Signal(q.pacer.wanted)
	}
}
