package proxy

import (
	"context"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

// This file has the output gate, which every part of a response passes on its way to the client. The gate ensures
// that a client sees only what the key's owner has produced and, with --sqlite, only data that the next owner will
// have too.
//
// [gatedBody.Read] takes two steps for each part, or "chunk", of the body:
//
//	nextChunk  reads the chunk from the application (e.appBody), and notes which commits have been made so far
//	gate       waits until those commits are in the store, and then checks the lease (e.checkOwnership)

// barriers says which commits must be stored before a part of a response may leave. A barrier marks the commits of
// one database up to some moment, and has passed once they are stored.
//
// An unused barrier is zero, and has always passed.
type barriers struct {
	requested tenantdb.Barrier // for the request's key
	created   tenantdb.Barrier // for a key that the response creates, such as a new session ID
}

// currentBarriers returns the barriers for everything that the application has committed so far.
func (e *exchange) currentBarriers() barriers {
	return barriers{requested: currentBarrier(e.keys.requested), created: currentBarrier(e.keys.created)}
}

func currentBarrier(route *ondemand.Route[tenant]) tenantdb.Barrier {
	if route == nil || route.State.database == nil {
		return tenantdb.Barrier{}
	}
	return route.State.database.Barrier()
}

func (b barriers) passed() bool { return b.requested.Passed() && b.created.Passed() }

// gate waits until the commits are stored, and then checks the lease. If it returns nil, the output
// may leave. Because the lease was still held after the commits were stored, every later owner
// restores them.
func (e *exchange) gate(b barriers) error {
	for _, barrier := range [...]tenantdb.Barrier{b.requested, b.created} {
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
	waitsFor barriers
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
	return chunk{data: p[:n], err: err, waitsFor: e.currentBarriers()}
}

// arrivedWithHeader reports whether the whole body was received with the header, as most short ones
// are. Such a body cannot reflect later commits than the header, so it needs no barriers of its own.
func (e *exchange) arrivedWithHeader() bool {
	body, isPooled := e.appBody.(*pooledBody)
	return isPooled && body.arrivedWithHeader
}

// nextChunk reads the next output into p. It has not passed the gate.
//
// It reads directly from the application until some output has to wait. From then on, a [readAhead] does the reading.
func (e *exchange) nextChunk(p []byte) chunk {
	if ahead := e.ahead.Load(); ahead != nil {
		return ahead.next(p)
	}
	c := e.receive(p)
	if c.err == nil {
		e.readAheadIfWaiting(c.waitsFor)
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
