package watch

import (
	"context"
	"time"

	"github.com/leasenode/leasenode/internal/server/sendbudget"
	"github.com/leasenode/leasenode/lease"
)

const (
	// envelopeBytes is the largest size of a message without its records and events: the
	// position and the leader.
	envelopeBytes = 1 << 10
	// readerBytes is the size after which a client has certainly read some of what it got: the
	// window of a stream is 64 KiB, unless the client asks for more.
	readerBytes = 128 << 10
)

// messageBytes returns the reservation for a message with n bytes of events or records, as
// the event log counts them. Encoded, they can have twice as many.
func messageBytes(n int) int { return 2*n + envelopeBytes + sendbudget.OverheadBytes }

// reservation is a part of the send budget with a turn to build it. The holder
// builds its message without waiting for anything else.
type reservation struct {
	*sendbudget.Reservation
	bytes int
	done  func() // ends the turn; nil once it has ended
}

// eventBytes is the inverse of [messageBytes].
func (r *reservation) eventBytes() int {
	return (r.bytes - envelopeBytes - sendbudget.OverheadBytes) / 2
}

// endTurn lets others build their messages. It is idempotent.
func (r *reservation) endTurn() {
	if r.done != nil {
		r.done()
		r.done = nil
	}
}

// cancel gives up a message that was not sent.
func (r *reservation) cancel() {
	r.endTurn()
	r.Release()
}

// reserve returns a reservation of maxBytes, or of minBytes if there is not enough for that.
func (w *watch) reserve(ctx context.Context, minBytes, maxBytes int) (*reservation, error) {
	want := sendbudget.Request{MinBytes: minBytes, MaxBytes: maxBytes, Priority: sendbudget.Unproven, Timeout: w.server.options.SendTimeout}
	if w.written >= readerBytes {
		want.Priority = sendbudget.Reader
	}
	granted, err := w.client.Conn.Reserve(ctx, want)
	if err != nil {
		return nil, err
	}
	done, err := w.client.Turn(ctx)
	if err != nil {
		granted.Release()
		return nil, err
	}
	select {
	case w.server.encoding <- struct{}{}:
		return &reservation{Reservation: granted, bytes: granted.Bytes(), done: func() { <-w.server.encoding; done() }}, nil
	case <-ctx.Done():
		done()
		granted.Release()
		return nil, ctx.Err()
	}
}

// send sends data and waits until gRPC has written it to the connection, so that a watch has
// one message in memory at most. It gives up a client that does not read it in time.
//
// SendMsg itself does not wait: the previous message is written.
func (w *watch) send(ctx context.Context, r *reservation, data []byte) error {
	r.endTurn()
	if err := w.stream.SendMsg(r.Message(data, time.Now())); err != nil {
		r.Release()
		return err
	}
	bytes := len(data)
	timer := time.NewTimer(w.server.options.SendTimeout)
	defer timer.Stop()
	select {
	case <-r.Done():
	case <-ctx.Done(): // gRPC has dropped the messages of the stream
		r.Release()
	case <-timer.C: // the message is still in memory, so it still counts
		return &lease.WatchTooSlowError{Last: w.last()}
	}
	if r.Evicted() {
		return &lease.WatchTooSlowError{Last: w.last()}
	}
	w.written += bytes
	return ctx.Err()
}
