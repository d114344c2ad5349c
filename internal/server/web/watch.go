package web

import (
	"cmp"
	"fmt"
	"net/http"
	"time"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"github.com/grpc-ecosystem/grpc-gateway/v2/utilities"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/server/webpb"
	"github.com/leasenode/leasenode/lease"
)

// retryAfter is when an EventSource connects again.
const retryAfter = time.Second

// watch serves watches as server-sent events.
func (h *Handler) watch(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "no-store")
	ctx, end := h.calls.Begin(r, w.Header())
	defer end()
	asked, err := h.watchRequest(r)
	if err != nil {
		writeFailure(w, r, err)
		return
	}
	s := &eventStream{writer: deadlineWriter{w, http.NewResponseController(w)}}
	if asked.resume != nil {
		err = h.calls.Watch(ctx, asked.resume, s.send)
	}
	if asked.resume == nil || !s.begun && asked.restartsAfter(err) {
		s.reset = asked.anew.GetSync()
		err = h.calls.Watch(ctx, asked.anew, s.send)
	}
	if err != nil && ctx.Err() == nil {
		s.fail(r, err)
	}
}

// watchRequest is what a client asks for: to go on after a position, if it has one, or to begin anew.
type watchRequest struct {
	resume, anew *leasepb.WatchRequest
	// automatic says that the position comes from an EventSource, which keeps it until it gets
	// another one.
	automatic bool
}

// restartsAfter reports whether err, with which a watch has not gone on after its position, has it
// begin with a listing instead: the position is kept no longer, or of a cluster that was here before.
func (w watchRequest) restartsAfter(err error) bool {
	code := lease.CodeOf(wire.FromCall(err, wire.Reads))
	return w.anew.GetSync() && (code == lease.CodeCompacted || code == lease.CodeInvalid && w.automatic)
}

func (h *Handler) watchRequest(r *http.Request) (watchRequest, error) {
	if err := h.queries.check(r); err != nil {
		return watchRequest{}, err
	}
	q := &webpb.WatchRequest{}
	if err := runtime.PopulateQueryParameters(q, r.URL.Query(), utilities.NewDoubleArray(nil)); err != nil {
		return watchRequest{}, &lease.InvalidError{Field: "URL", Problem: fmt.Sprintf("cannot be understood (%v)", err), Limit: "as /openapi.json describes it"}
	}
	asked := watchRequest{automatic: r.Header.Get("Last-Event-ID") != "", anew: &leasepb.WatchRequest{Key: []byte(q.GetKey()), Prefix: []byte(q.GetPrefix()), Renewals: q.GetRenewals(), Sync: q.GetSync(), HeldOnly: q.GetHeldOnly()}}
	last := cmp.Or(r.Header.Get("Last-Event-ID"), q.GetAfter())
	if last == "" {
		return asked, nil
	}
	after, err := lease.ParsePosition(last)
	if err != nil {
		return watchRequest{}, err
	}
	asked.resume = &leasepb.WatchRequest{Key: []byte(q.GetKey()), Prefix: []byte(q.GetPrefix()), Renewals: q.GetRenewals(), After: wire.PositionToProto(after)}
	return asked, nil
}

// eventStream writes the messages of a watch as server-sent events.
type eventStream struct {
	writer deadlineWriter
	begun  bool
	// reset says that the next message begins a listing.
	reset bool
}

// send writes a message, and returns when the system has taken it.
func (s *eventStream) send(m *leasepb.WatchResponse) error {
	message := watchToWeb(m)
	message.Reset_, s.reset = s.reset, false
	var id string
	switch {
	case message.GetPosition() != "":
		id = "id: " + message.GetPosition() + "\n"
	case message.GetReset_():
		id = "id\n" // whoever loses the connection within the listing needs a new one
	}
	return s.write(id, message)
}

// fail tells err. An EventSource never connects again after an answer with another status than 200,
// so what passes by itself is told in the stream.
func (s *eventStream) fail(r *http.Request, err error) {
	response := failureOf(r, err)
	switch code := lease.Code(response.GetError().GetReason()); {
	case s.begun, code == lease.CodeUnavailable, code == lease.CodeExhausted, code == lease.CodeWatchTooSlow:
		_ = s.write("event: failure\n", response) // the client is gone
	default:
		writeFailure(s.writer, r, err)
	}
}

// write writes an event with data.
func (s *eventStream) write(fields string, data proto.Message) error {
	text, err := jsonCodec{}.Marshal(data) // one line
	if err != nil {
		return err
	}
	if !s.begun {
		s.begun = true
		header := s.writer.Header()
		header.Set("Content-Type", "text/event-stream")
		header.Set("X-Accel-Buffering", "no") // nginx would keep events back
		fields = fmt.Sprintf("retry: %d\n%s", retryAfter.Milliseconds(), fields)
	}
	if _, err := fmt.Fprintf(s.writer, "%sdata: %s\n", fields, text); err != nil {
		return err
	}
	return s.writer.control.Flush()
}

func watchToWeb(m *leasepb.WatchResponse) *webpb.WatchMessage {
	message := &webpb.WatchMessage{Synced: m.GetSynced(), NowMs: float64(m.GetNowMs())}
	if position := wire.PositionFromProto(m.GetPosition()); position != (lease.Position{}) {
		message.Position = position.String()
	}
	for _, r := range m.GetRecords() {
		message.Records = append(message.Records, recordToWeb(r))
	}
	for _, e := range m.GetEvents() {
		message.Events = append(message.Events, &webpb.WatchEvent{
			Event: e.GetEvent(), Record: recordToWeb(e.GetRecord()), Index: e.GetIndex(), AtMs: float64(e.GetAtMs()), WallTime: wallTime(e.GetWallTimeMs()), By: string(e.GetBy()),
		})
	}
	return message
}
