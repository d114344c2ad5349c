package web_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/lease"
)

// A browser's EventSource reconnects with the original URL, and adds the last event ID, which is a position in the
// watch. It stops for good after any status but 200. So the handler must:
//
//   - Resume from that position, even if the URL has sync=true, which asks for a listing of all records.
//   - Fall back to such a listing, if the URL allows it, when the node rejects the position.
//   - Report a transient error as an event with status 200, so that the browser tries again.
//
// A position such as "c:3" is a cluster ID and a log index. The node's cluster is "c", and "d" is another one.
func TestWatchResumes(t *testing.T) {
	position := "c:9"
	// listing is the node's response to a request without a position. It ends with an error, to end the request.
	listing := func(send func(*leasepb.WatchResponse) error) error {
		for _, m := range []*leasepb.WatchResponse{
			{Records: []*leasepb.Record{{Key: "k"}}},
			{Synced: true, Position: position},
		} {
			if err := send(m); err != nil {
				return err
			}
		}
		return fmt.Errorf("the node stops: %w", lease.ErrUnavailable)
	}

	compacted := &lease.CompactedError{
		After:  lease.Position{ClusterID: "c", Index: 1},
		Oldest: lease.Position{ClusterID: "c", Index: 5},
	}

	foreign := &lease.InvalidError{Field: "after", Problem: "is of another cluster", Limit: "of this one"}
	// A response that starts a listing clears the event ID, and tells the client to reset its records.
	const listed = "retry: 1000\nid\ndata: {\"reset\":true,"
	for name, c := range map[string]struct {
		url         string
		lastEventID string
		rejection   error // the node's response to a request with a position
		wantStatus  int
		wantPrefix  string
	}{
		"begins with a listing": {
			url:        "/v1/watch?sync=true",
			wantStatus: http.StatusOK,
			wantPrefix: listed,
		},
		"goes on": {
			url:         "/v1/watch?sync=true",
			lastEventID: "c:3",
			wantStatus:  http.StatusOK,
			wantPrefix:  "retry: 1000\nid: c:9\ndata: {\"reset\":false,",
		},
		"lists again after compaction": {
			url:         "/v1/watch?sync=true",
			lastEventID: "c:1",
			rejection:   compacted,
			wantStatus:  http.StatusOK,
			wantPrefix:  listed,
		},
		"lists another cluster": {
			url:         "/v1/watch?sync=true",
			lastEventID: "d:3",
			rejection:   foreign,
			wantStatus:  http.StatusOK,
			wantPrefix:  listed,
		},
		"compacted without sync": {
			url:         "/v1/watch",
			lastEventID: "c:1",
			rejection:   compacted,
			wantStatus:  http.StatusGone,
			wantPrefix:  `{"error":{"reason":"COMPACTED"`,
		},
		"explicit foreign position": {
			url:        "/v1/watch?sync=true&after=d:3",
			rejection:  foreign,
			wantStatus: http.StatusBadRequest,
			wantPrefix: `{"error":{"reason":"INVALID"`,
		},
		"transient error is an event": {
			url:         "/v1/watch",
			lastEventID: "c:3",
			rejection:   lease.ErrUnavailable,
			wantStatus:  http.StatusOK,
			wantPrefix:  "retry: 1000\nevent: failure\ndata: {\"error\":{\"reason\":\"UNAVAILABLE\"",
		},
		"permanent error is a status": {
			url:         "/v1/watch",
			lastEventID: "c:3",
			rejection:   lease.ErrUnauthenticated,
			wantStatus:  http.StatusUnauthorized,
			wantPrefix:  `{"error":{"reason":"UNAUTHENTICATED"`,
		},
		"resumes from explicit position": {
			url:        "/v1/watch?after=c:3",
			wantStatus: http.StatusOK,
			wantPrefix: "retry: 1000\nid: c:9\n",
		},
	} {
		calls := &fakeCalls{watch: func(
			_ context.Context, r *leasepb.WatchRequest, send func(*leasepb.WatchResponse) error,
		) error {
			switch {
			case r.GetAfter() == "":
				return listing(send)
			case r.GetSync():
				t.Errorf("%s: request has both a position and sync", name)
			case c.rejection != nil:
				return c.rejection
			}
			return send(&leasepb.WatchResponse{Position: position})
		}}

		w, _ := serve(newHandler(t, calls), c.url, "", func(r *http.Request) {
			if c.lastEventID != "" {
				r.Header.Set("Last-Event-ID", c.lastEventID)
			}
		})
		if text := w.Body.String(); w.Code != c.wantStatus || !strings.HasPrefix(text, c.wantPrefix) {
			t.Errorf("%s: response = %d, %q, want %d with prefix %q", name, w.Code, text, c.wantStatus, c.wantPrefix)
		}
		const endOfFailureEvent = "\"leader\":null}\n\n"
		if c.wantPrefix == listed && !strings.HasSuffix(w.Body.String(), endOfFailureEvent) {
			t.Errorf("%s: no failure event: %s", name, w.Body)
		}
		isEventStream := w.Header().Get("Content-Type") == "text/event-stream"
		isUnbuffered := w.Header().Get("X-Accel-Buffering") == "no" && w.Flushed
		if w.Code == http.StatusOK && (!isEventStream || !isUnbuffered) {
			t.Errorf("%s: headers allow proxy buffering: %v", name, w.Header())
		}
	}
}

// Close cancels open watches, and rejects new ones.
func TestCloseEndsWatches(t *testing.T) {
	watching := make(chan struct{})
	handler := newHandler(t, &fakeCalls{watch: func(
		ctx context.Context, _ *leasepb.WatchRequest, _ func(*leasepb.WatchResponse) error,
	) error {
		close(watching)
		<-ctx.Done()
		return ctx.Err()
	}})

	ended := make(chan struct{})
	go func() {
		defer close(ended)
		handler.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/v1/watch", nil))
	}()

	<-watching
	handler.Close()
	<-ended
	w, f := serve(handler, "/v1/watch", "")
	if w.Code != http.StatusServiceUnavailable || f.Error.Reason != "UNAVAILABLE" {
		t.Errorf("watch after Close: %d, %+v, want 503 UNAVAILABLE", w.Code, f)
	}
}
