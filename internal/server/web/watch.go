package web

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"github.com/grpc-ecosystem/grpc-gateway/v2/utilities"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// This file serves a watch, which streams the changes of some keys, as server-sent events.
//
// With sync=true, a watch begins with a listing of the current records. Its messages carry positions, after
// which a broken watch can resume. Each position is sent as the ID of an event. A browser's EventSource
// reconnects automatically, with the same URL, and with the last ID in the header Last-Event-ID.

// retryAfter is the reconnection delay of an EventSource.
const retryAfter = time.Second

// watch serves GET /v1/watch.
func (h *Handler) watch(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "no-store")
	ctx, end := h.calls.Begin(r, w.Header())
	defer end()
	req, err := h.watchRequest(r)
	if err != nil {
		writeFailure(w, r, err)
		return
	}

	s := &eventStream{writer: deadlineWriter{w, http.NewResponseController(w)}}
	err = h.resumeOrStart(ctx, req, s)
	if err != nil && ctx.Err() == nil {
		s.fail(r, err)
	}
}

// resumeOrStart runs the watch, from the client's position if it has one. It starts a fresh watch if the client has
// none, or if the position is unusable and a new listing can make up for that.
func (h *Handler) resumeOrStart(ctx context.Context, req watchRequest, s *eventStream) error {
	if req.resume != nil {
		err := h.calls.Watch(ctx, req.resume, s.send)
		if s.begun || !req.restartsAfter(err) {
			return err
		}
	}
	s.reset = req.fresh.GetSync()
	return h.calls.Watch(ctx, req.fresh, s.send)
}

// watchRequest holds the request to resume, if the client has a position, and the request to start
// over.
type watchRequest struct {
	resume, fresh *leasepb.WatchRequest
	// fromEventSource is set if the position comes from Last-Event-ID instead of the URL. An EventSource sends
	// that position with every reconnection, until it receives a new one.
	fromEventSource bool
}

// restartsAfter reports whether a watch whose resumption has failed with err starts over. That requires a
// client that accepts a listing, and one of two causes: the node no longer has the events after the position
// (compacted), or an EventSource still has a position of a cluster that ran at this address before.
func (w watchRequest) restartsAfter(err error) bool {
	code := lease.CodeOf(wire.FromCall(err, wire.Reads))
	fromPreviousCluster := code == lease.CodeInvalid && w.fromEventSource
	return w.fresh.GetSync() && (code == lease.CodeCompacted || fromPreviousCluster)
}

// watchRequest parses the query and the headers of r.
func (h *Handler) watchRequest(r *http.Request) (watchRequest, error) {
	if err := h.queries.check(r); err != nil {
		return watchRequest{}, err
	}
	q := &leasepb.WatchRequest{}
	skipNoFields := utilities.NewDoubleArray(nil)
	if err := runtime.PopulateQueryParameters(q, r.URL.Query(), skipNoFields); err != nil {
		return watchRequest{}, &lease.InvalidError{
			Field:   "URL",
			Problem: fmt.Sprintf("cannot be parsed (%v)", err),
			Limit:   "as described in /openapi.json",
		}
	}

	lastEventID := r.Header.Get("Last-Event-ID")
	position := cmp.Or(lastEventID, q.GetAfter())
	q.After = "" // q becomes the request to start over
	req := watchRequest{fresh: q, fromEventSource: lastEventID != ""}
	if position == "" {
		return req, nil
	}

	if _, err := lease.ParsePosition(position); err != nil {
		return watchRequest{}, err
	}
	req.resume = &leasepb.WatchRequest{Key: q.GetKey(), Prefix: q.GetPrefix(), Renewals: q.GetRenewals(), After: position}
	return req, nil
}

// eventStream writes the messages of a watch as server-sent events.
type eventStream struct {
	writer deadlineWriter
	begun  bool // an event has been written, so the status is already 200
	// reset says that the next message begins a listing, so the client must discard the records that it has.
	reset bool
}

// send writes and flushes a message.
func (s *eventStream) send(message *leasepb.WatchResponse) error {
	message.Reset_ = s.reset
	s.reset = false
	var id string
	switch {
	case message.GetPosition() != "":
		id = "id: " + message.GetPosition() + "\n"
	case message.GetReset_():
		id = "id\n" // clears the position, so that an interrupted listing restarts
	}
	return s.write(id, message)
}

// fail reports err. An EventSource never reconnects after a status other than 200, so transient
// errors are sent as events.
func (s *eventStream) fail(r *http.Request, err error) {
	response := failureOf(r, err)
	code := lease.Code(response.GetError().GetReason())
	transient := code == lease.CodeUnavailable || code == lease.CodeExhausted || code == lease.CodeWatchTooSlow
	if s.begun || transient {
		_ = s.write("event: failure\n", response) // fails only if the client is gone
	} else {
		writeFailure(s.writer, r, err)
	}
}

// write writes and flushes one event. fields has its lines before the data, such as "id: ...\n". The first
// event also sets the headers and the reconnection delay.
func (s *eventStream) write(fields string, data proto.Message) error {
	text, err := jsonCodec{}.Marshal(data) // one line
	if err != nil {
		return err
	}
	if !s.begun {
		s.begun = true
		header := s.writer.Header()
		header.Set("Content-Type", "text/event-stream")
		header.Set("X-Accel-Buffering", "no") // nginx would buffer events
		fields = fmt.Sprintf("retry: %d\n%s", retryAfter.Milliseconds(), fields)
	}

	if _, err := fmt.Fprintf(s.writer, "%sdata: %s\n", fields, text); err != nil {
		return err
	}
	return s.writer.control.Flush()
}
