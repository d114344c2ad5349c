package proxy

import (
	"bytes"
	"context"
	"sync"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/tenantdb"
)

// This file has the output gate, which every part of a response passes on its way to the client. The gate ensures
// that a client sees only what the key's owner has produced and, with --sqlite, only data that the next owner will
// have too.
//
// [gatedBody.Read] takes two steps for each part, or "chunk", of the body:
//
//	nextChunk  reads the chunk from the application (e.appBody), and notes which commits have been made so far
//	gate       waits until those commits are in the store, and then checks the lease (e.checkOwnership)

// maxChunksAhead limits the output of one response that is buffered while commits are being stored. A chunk has up
// to 32 KiB, so that is 512 KiB.
const maxChunksAhead = 16

// barriers says which commits must be stored before a part of a response may leave. A barrier marks the commits of
// one database up to some moment, and has passed once they are stored.
//
// The first is for the request's key. The second is for a key that the response creates, such as a new
// session ID. An unused barrier is zero, and has always passed.
type barriers [2]tenantdb.Barrier

// barriers returns the barriers for everything that the application has committed so far.
func (e *exchange) barriers() (b barriers) {
	for i, route := range [...]*ondemand.Route[tenant]{e.keys.requested, e.keys.created} {
		if route != nil && route.State.database != nil {
			b[i] = route.State.database.Barrier()
		}
	}
	return b
}

func (b barriers) passed() bool { return b[0].Passed() && b[1].Passed() }

// gate waits until the commits are stored, and then checks the lease. If it returns nil, the output
// may leave. Because the lease was still held after the commits were stored, every later owner
// restores them.
func (e *exchange) gate(b barriers) error {
	for _, barrier := range b {
		if err := barrier.Wait(e.ctx); err != nil {
			return err
		}
	}
	return e.checkOwnership()
}

// chunk is the result of a read from the application.
type chunk struct {
	data     []byte
	err      error
	barriers barriers
}

// receive reads from the application, and notes which commits the data must wait for.
func (e *exchange) receive(p []byte) chunk {
	n, err := e.appBody.Read(p)
	if n > 0 {
		e.instance.app.vitals.noteResponse()
	}
	if e.arrivedWithHeader() {
		return chunk{data: p[:n], err: err}
	}
	return chunk{data: p[:n], err: err, barriers: e.barriers()}
}

// arrivedWithHeader reports whether the whole body was received with the header, as most short ones
// are. Such a body cannot reflect later commits than the header, so it needs no barriers of its own.
func (e *exchange) arrivedWithHeader() bool {
	body, isPooled := e.appBody.(*pooledBody)
	return isPooled && body.arrivedWithHeader
}

// nextChunk reads the next output into p. It has not passed the gate.
func (e *exchange) nextChunk(p []byte) chunk {
	if ahead := e.ahead.Load(); ahead != nil {
		return ahead.next(p)
	}
	c := e.receive(p)
	if c.err == nil {
		e.readAheadIfWaiting(c.barriers)
	}
	return c
}

// readAheadIfWaiting starts a [readAhead] if the gate will have to wait for b, and more of the body is to come.
func (e *exchange) readAheadIfWaiting(b barriers) {
	if b.passed() || e.arrivedWithHeader() {
		return
	}
	ctx, cancel := context.WithCancel(e.ctx)
	ahead := &readAhead{chunks: make(chan chunk, maxChunksAhead), cancel: cancel}
	ahead.receiving.Go(func() { ahead.receiveLoop(ctx, e) })
	e.ahead.Store(ahead)
}

// readAhead keeps reading a response while an earlier part of it waits at the gate, so that each part gets its
// barriers when it arrives.
//
// Suppose that an upload takes 30 ms, and other requests keep committing. The header waits for one upload. If the
// body were read only then, its barrier would include the commits of those 30 ms, which the body does not depend
// on, and it would wait for a second upload. The end of the response would wait for a third.
type readAhead struct {
	chunks    chan chunk
	rest      chunk // what next has not yet returned of the current chunk
	cancel    context.CancelFunc
	receiving sync.WaitGroup
}

// stop ends receiveLoop, and waits for it. Close the body first, to interrupt a read in progress.
func (r *readAhead) stop() {
	r.cancel()
	r.receiving.Wait()
}

// receiveLoop queues chunks until the response or ctx ends.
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

// next copies queued output into p. The error of a chunk is returned with the last of its data.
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
		return chunk{data: p[:n], barriers: r.rest.barriers}
	}
	return chunk{data: p[:n], err: r.rest.err, barriers: r.rest.barriers}
}
