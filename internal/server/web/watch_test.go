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

// A reconnecting EventSource sends only its last event ID, and stops retrying after any status but
// 200.
//
// A position such as "c:3" is a cluster ID and a log index. The node's cluster is "c", and "d" is another one.
func TestWatchResumes(t *testing.T) {
	position := "c:9"
	listing := func(send func(*leasepb.WatchResponse) error) error {
		for _, m := range []*leasepb.WatchResponse{{Records: []*leasepb.Record{{Key: "k"}}}, {Synced: true, Position: position}} {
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
		url, last  string // last is the header Last-Event-ID
		rejection  error  // the node's response to a request with a position
		code       int
		wantPrefix string
	}{
		"begins with a listing": {"/v1/watch?sync=true", "", nil, http.StatusOK, listed},
		"goes on": {
			"/v1/watch?sync=true",
			"c:3",
			nil,
			http.StatusOK,
			"retry: 1000\nid: c:9\ndata: {\"reset\":false,",
		},
		"lists again after compaction": {"/v1/watch?sync=true", "c:1", compacted, http.StatusOK, listed},
		"lists another cluster":        {"/v1/watch?sync=true", "d:3", foreign, http.StatusOK, listed},
		"compacted without sync": {
			"/v1/watch",
			"c:1",
			compacted,
			http.StatusGone,
			`{"error":{"reason":"COMPACTED"`,
		},
		"explicit foreign position": {
			"/v1/watch?sync=true&after=d:3",
			"",
			foreign,
			http.StatusBadRequest,
			`{"error":{"reason":"INVALID"`,
		},
		"transient error is an event": {
			"/v1/watch",
			"c:3",
			lease.ErrUnavailable,
			http.StatusOK,
			"retry: 1000\nevent: failure\ndata: {\"error\":{\"reason\":\"UNAVAILABLE\"",
		},
		"permanent error is a status": {
			"/v1/watch",
			"c:3",
			lease.ErrUnauthenticated,
			http.StatusUnauthorized,
			`{"error":{"reason":"UNAUTHENTICATED"`,
		},
		"resumes from explicit position": {"/v1/watch?after=c:3", "", nil, http.StatusOK, "retry: 1000\nid: c:9\n"},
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
			if c.last != "" {
				r.Header.Set("Last-Event-ID", c.last)
			}
		})
		if text := w.Body.String(); w.Code != c.code || !strings.HasPrefix(text, c.wantPrefix) {
			t.Errorf("%s: response = %d, %q, want %d with prefix %q", name, w.Code, text, c.code, c.wantPrefix)
		}
		if c.wantPrefix == listed && !strings.HasSuffix(w.Body.String(), "\"leader\":null}\n\n") {
			t.Errorf("%s: no failure event: %s", name, w.Body)
		}
		if w.Code == http.StatusOK &&
			(w.Header().Get("Content-Type") != "text/event-stream" || w.Header().Get("X-Accel-Buffering") != "no" ||
				!w.Flushed) {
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
