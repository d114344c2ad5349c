package pace

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// Work that no client waits for, such as an alarm, competes with requests for the host's CPU and for the application's
// workers. This process sees neither. But a trivial request, the "probe", waits for both as a client's does.
//
// So while any such work is running, more begins in rounds, each of which waits for a probe. Work that merely takes long
// does not slow the probe, and so delays no other.

const (
	// settleTime lets the work of a round reach the application before the probe.
	settleTime = 5 * time.Millisecond
	// A round adds that part of what is running, and one more. An application with few workers thus gets no surplus.
	growthDivisor = 4
	// The next round waits yieldFactor times as long as the probe has queued, up to maxYield.
	yieldFactor = 4
	maxYield    = 250 * time.Millisecond
	// A probe that has queued for longer than that has found all workers busy. One is then left free for ceilingFactor
	// times as long, up to maxCeilingTime.
	ceilingFactor  = 10
	maxCeilingTime = 30 * time.Second
)

// Background paces such work, first come, first served. It is safe for concurrent use.
type Background struct {
	probe func(context.Context)
	ended chan struct{} // signaled at the end of any work

	// turn is a mutex for the next fields. Its holder is the first in line.
	turn         chan struct{}
	left         int           // of this round
	fastest      time.Duration // of the probes, or 0
	ceiling      int
	ceilingUntil time.Time

	mu       sync.Mutex
	running  int
	busy     context.Context // ends when nothing is running
	markIdle context.CancelFunc
}

// NewBackground returns a pacer whose probe must return when it has a response, or its context ends.
func NewBackground(probe func(context.Context)) *Background {
	return &Background{probe: probe, ended: make(chan struct{}, 1), turn: make(chan struct{}, 1)}
}

// Begin waits until work may begin, and returns an idempotent function for its end. That is nil if ctx ends first.
func (b *Background) Begin(ctx context.Context) (end func()) {
	select {
	case b.turn <- struct{}{}:
		defer func() { <-b.turn }()
	case <-ctx.Done():
		return nil
	}
	for ctx.Err() == nil {
		switch running, busy := b.load(); {
		case running == 0:
			b.left = 0
			return b.add()
		case running >= b.ceiling && time.Now().Before(b.ceilingUntil):
			waiting, cancel := context.WithDeadline(ctx, b.ceilingUntil)
			wakeup.Await(waiting, b.ended)
			cancel()
		case b.left > 0:
			b.left--
			return b.add()
		default:
			b.awaitRound(ctx, busy)
		}
	}
	return nil
}

// awaitRound sends the probe, unless the running work ends first.
func (b *Background) awaitRound(ctx, busy context.Context) {
	probing, cancel := context.WithCancel(ctx)
	defer cancel()
	unbind := context.AfterFunc(busy, cancel)
	defer unbind()
	if !wakeup.Sleep(probing, settleTime) {
		return
	}
	began := time.Now()
	b.probe(probing)
	took := time.Since(began)
	running, _ := b.load() // the probe has had a worker beside that much
	queued := max(0, took-b.fastest)
	if probing.Err() == nil {
		b.left, b.fastest = 1+running/growthDivisor, min(cmp.Or(b.fastest, took), took)
	}
	if queued > maxYield {
		b.ceiling, b.ceilingUntil = max(1, running), time.Now().Add(min(ceilingFactor*queued, maxCeilingTime))
	}
	wakeup.Sleep(ctx, min(yieldFactor*queued, maxYield))
}

func (b *Background) load() (running int, busy context.Context) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.running, b.busy
}

func (b *Background) add() (end func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.running == 0 {
		b.busy, b.markIdle = context.WithCancel(context.Background())
	}
	b.running++
	return sync.OnceFunc(func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.running--
		if b.running == 0 {
			b.markIdle()
		}
		wakeup.Signal(b.ended)
	})
}
