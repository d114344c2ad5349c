package local

import (
	"context"
	"io"
	"sync"
)

// turnBytes takes a few milliseconds to encode or decode.
const turnBytes = 512 << 10

// Processors is a semaphore for the encoding and decoding of large files, which take turns on it. The proxy admits
// requests only when it has caught up with its other work, so that work must leave it a processor.
type Processors chan struct{}

type processorsKey struct{}

// Limit returns a context whose captures, merges and restores use p.
func (p Processors) Limit(ctx context.Context) context.Context {
	return context.WithValue(ctx, processorsKey{}, p)
}

// turns is one task's use of [Processors]. Its first turn is free, so that small files never wait.
type turns struct {
	ctx context.Context

	mu         sync.Mutex
	processors Processors // nil without a limit, and after end
	bytes      int        // in this turn
	held       bool
}

// beginTurns begins a task. The caller must call end.
func beginTurns(ctx context.Context) *turns {
	processors, _ := ctx.Value(processorsKey{}).(Processors)
	return &turns{ctx: ctx, processors: processors}
}

// use counts that many bytes, and waits for another turn if they complete this one.
func (t *turns) use(bytes int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.bytes += bytes
	if t.bytes < turnBytes || t.processors == nil {
		return
	}
	t.bytes = 0
	t.releaseLocked()
	select {
	case t.processors <- struct{}{}:
		t.held = true
	case <-t.ctx.Done():
	}
}

func (t *turns) releaseLocked() {
	if t.held {
		<-t.processors
		t.held = false
	}
}

// yield ends the turn of a task that is about to wait for something else.
func (t *turns) yield() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.releaseLocked()
}

func (t *turns) end() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.releaseLocked()
	t.processors = nil
}

// turnReader counts what a task reads.
type turnReader struct {
	io.Reader
	turns *turns
}

func (r turnReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	r.turns.use(n)
	return n, err
}
