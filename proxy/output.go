package proxy

import (
	"bytes"
	"context"
	"sync"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/tenantdb"
)

// maxChunksAhead limits the output that waits for an upload, to 512 KiB per response.
const maxChunksAhead = 16

// barriers stands for the commits that preceded some output, in the databases of an exchange's two routes.
type barriers [2]tenantdb.Barrier

func (e *exchange) barriers() (b barriers) {
	for i, route := range [...]*ondemand.Route[tenant]{e.route, e.created} {
		if route != nil && route.State.database != nil {
			b[i] = route.State.database.Barrier()
		}
	}
	return b
}

func (b barriers) passed() bool { return b[0].Passed() && b[1].Passed() }

// gate is the output gate. It returns nil when output may leave: the commits before it are in the store, and the
// lease is held after that, so every later owner restores them.
func (e *exchange) gate(b barriers) error {
	for _, barrier := range b {
		if err := barrier.Wait(e.ctx); err != nil {
			return err
		}
	}
	return e.check()
}

// chunk is the result of a read from the application.
type chunk struct {
	data     []byte
	err      error
	barriers barriers
}

// receive reads from the application.
func (e *exchange) receive(p []byte) chunk {
	n, err := e.body.Read(p)
	if n > 0 {
		e.in.app.noteResponse()
	}
	if e.arrivedWithHeader() {
		return chunk{data: p[:n], err: err}
	}
	return chunk{p[:n], err, e.barriers()}
}

// arrivedWithHeader reports whether the barriers of the header cover the whole body, as for most short responses.
func (e *exchange) arrivedWithHeader() bool {
	body, isPooled := e.body.(*pooledBody)
	return isPooled && body.arrived
}

// nextChunk reads the next output into p. It has not passed the gate.
func (e *exchange) nextChunk(p []byte) chunk {
	if ahead := e.ahead.Load(); ahead != nil {
		return ahead.next(p)
	}
	c := e.receive(p)
	if c.err == nil {
		e.readAheadUnless(c.barriers)
	}
	return c
}

// readAheadUnless starts to read ahead, unless the barriers have passed.
func (e *exchange) readAheadUnless(b barriers) {
	if b.passed() || e.arrivedWithHeader() {
		return
	}
	ctx, cancel := context.WithCancel(e.ctx)
	ahead := &readAhead{chunks: make(chan chunk, maxChunksAhead), cancel: cancel}
	ahead.receiving.Go(func() { ahead.receiveLoop(ctx, e) })
	e.ahead.Store(ahead)
}

// readAhead receives output while earlier output waits at the gate. Otherwise, the header, the body and the end of
// a response would each wait for the commits that other requests have made meanwhile.
type readAhead struct {
	chunks    chan chunk
	rest      chunk // of the one that next has begun
	cancel    context.CancelFunc
	receiving sync.WaitGroup
}

// stop must follow the closing of the body.
func (r *readAhead) stop() {
	r.cancel()
	r.receiving.Wait()
}

func (r *readAhead) receiveLoop(ctx context.Context, e *exchange) {
	defer close(r.chunks)
	buffer := e.buffers.Get()
	defer e.buffers.Put(buffer)
	for {
		c := e.receive(buffer)
		c.data = bytes.Clone(c.data)
		select {
		case r.chunks <- c:
		case <-ctx.Done():
			return
		}
		if c.err != nil {
			return
		}
	}
}

func (r *readAhead) next(p []byte) chunk {
	if len(r.rest.data) == 0 && r.rest.err == nil {
		received, open := <-r.chunks
		if !open {
			received.err = context.Canceled
		}
		r.rest = received
	}
	n := copy(p, r.rest.data)
	r.rest.data = r.rest.data[n:]
	if len(r.rest.data) > 0 {
		return chunk{p[:n], nil, r.rest.barriers}
	}
	return chunk{p[:n], r.rest.err, r.rest.barriers}
}
