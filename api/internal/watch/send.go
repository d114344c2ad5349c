package watch

import (
	"context"
	"time"

	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/internal/protocol"
)

// This file sends one message of a watch. Unread messages take memory, which the node limits with its "send budget". So
// the watch calls [watch.reserve] first, then builds and encodes the message, and calls [watch.send]. If it has nothing
// to send after all, it cancels the reservation.

const (
	// envelopeBytes is the largest size of a message without its records and events: the
	// position and the clock.
	envelopeBytes = 1 << 10
	// provenReaderBytes is how much a watch must have written to prove that its client reads. It exceeds the 64 KiB
	// that gRPC's default flow control accepts even if the client reads nothing.
	provenReaderBytes = 128 << 10
)

// messageBytes returns how much to reserve for a message with n bytes of events or records. n is their size as
// the event log estimates it, and their protobuf encoding can be twice as large.
func messageBytes(n int) int { return 2*n + envelopeBytes + sendbudget.OverheadBytes }

// reservation is the permission to build and send one message. It consists of bytes of the send budget, and a "slot":
// only a few messages may be built at once, per client and per node. Do not block while holding the slot.
type reservation struct {
	*sendbudget.Reservation
	bytes    int
	freeSlot func() // nil after releaseSlot
}

// eventBytes is the inverse of [messageBytes].
func (r *reservation) eventBytes() int {
	return (r.bytes - envelopeBytes - sendbudget.OverheadBytes) / 2
}

// releaseSlot lets other watches build messages. It is idempotent.
func (r *reservation) releaseSlot() {
	if r.freeSlot != nil {
		r.freeSlot()
		r.freeSlot = nil
	}
}

// cancel releases the reservation of an unsent message.
func (r *reservation) cancel() {
	r.releaseSlot()
	r.Release()
}

// reserve returns a reservation of maxBytes, or of minBytes if there is not enough for that.
func (w *watch) reserve(ctx context.Context, minBytes, maxBytes int) (*reservation, error) {
	granted, err := w.client.Conn.Reserve(ctx, sendbudget.Request{
		MinBytes: minBytes,
		MaxBytes: maxBytes,
		Priority: w.sendPriority(),
		Timeout:  w.server.options.SendTimeout,
	})
	if err != nil {
		return nil, err
	}

	freeSlot, err := w.acquireSlot(ctx)
	if err != nil {
		granted.Release()
		return nil, err
	}
	return &reservation{Reservation: granted, bytes: granted.Bytes(), freeSlot: freeSlot}, nil
}

// sendPriority prefers a client that is known to read its messages, because it frees their memory soon.
func (w *watch) sendPriority() sendbudget.Priority {
	if w.written >= provenReaderBytes {
		return sendbudget.Reader
	}
	return sendbudget.Unproven
}

// acquireSlot waits until the client, and then the whole node, is below its limit of messages that are being built.
func (w *watch) acquireSlot(ctx context.Context) (free func(), err error) {
	freeClientSlot, err := w.client.AcquireSlot(ctx)
	if err != nil {
		return nil, err
	}

	w.node.Throttled.Inc() // the metric of waiting watches
	defer w.node.Throttled.Dec()
	select {
	case w.server.encodingSlots <- struct{}{}:
		return func() {
			<-w.server.encodingSlots
			freeClientSlot()
		}, nil
	case <-ctx.Done():
		freeClientSlot()
		return nil, ctx.Err()
	}
}

// reserveBatch reserves for a full batch if it can, and for at least minEventBytes of events or records.
func (w *watch) reserveBatch(ctx context.Context, minEventBytes int) (*reservation, error) {
	needed := messageBytes(minEventBytes)
	return w.reserve(ctx, needed, max(needed, w.server.options.BatchBytes))
}

// send sends data and waits until gRPC has written it, so that a watch has at most one message in
// memory. It fails if the client does not read in time.
//
// SendMsg itself does not block, because the previous message has been written.
func (w *watch) send(ctx context.Context, r *reservation, data []byte) error {
	r.releaseSlot()
	if err := w.stream.SendMsg(r.Message(data, time.Now())); err != nil {
		r.Release()
		return err
	}

	bytes := len(data) // so that this function does not keep data in memory while it waits
	timer := time.NewTimer(w.server.options.SendTimeout)
	defer timer.Stop()
	select {
	case <-r.Done(): // gRPC has written the message, or the connection was closed
	case <-ctx.Done(): // gRPC has dropped the messages of the stream
		r.Release()
	case <-timer.C: // gRPC still holds the message, so its bytes stay reserved
		return &protocol.WatchTooSlowError{Last: w.lastPosition()}
	}

	if r.Evicted() { // the budget has closed the connection, because the client did not read
		return &protocol.WatchTooSlowError{Last: w.lastPosition()}
	}
	w.written += bytes
	return ctx.Err()
}
