package web_test

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/server/web"
	"github.com/leasenode/leasenode/lease"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// The handler translates HTTP requests with JSON to the node's gRPC calls. In these tests, fakeCalls stands in for the
// node.

// fakeCalls returns a fixed response or error for every call, and delegates watches to watch.
type fakeCalls struct {
	response proto.Message
	err      error
	watch    func(ctx context.Context, r *leasepb.WatchRequest, send func(*leasepb.WatchResponse) error) error

	mu       sync.Mutex
	called   []proto.Message
	outgoing metadata.MD // of the latest call
	inFlight int         // calls in flight
}

func (f *fakeCalls) Begin(r *http.Request, _ http.Header) (context.Context, func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.inFlight++
	return r.Context(), func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.inFlight--
	}
}

func (*fakeCalls) AdmitBody(*http.Request, http.Header) (func(int) error, func(), error) {
	return func(int) error { return nil }, func() {}, nil
}

func (f *fakeCalls) Invoke(ctx context.Context, _ string, request, response any, _ ...grpc.CallOption) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.outgoing, _ = metadata.FromOutgoingContext(ctx)
	f.called = append(f.called, request.(proto.Message))
	if f.err != nil {
		return wire.StatusOf(f.err, wire.Leader{ID: "n1", APIAddr: "n1:7201"}).Err()
	}
	if f.response != nil {
		proto.Merge(response.(proto.Message), f.response)
	}
	return nil
}

func (f *fakeCalls) NewStream(
	context.Context,
	*grpc.StreamDesc,
	string,
	...grpc.CallOption,
) (grpc.ClientStream, error) {
	return nil, errors.New("there are no streams")
}

func (f *fakeCalls) Watch(ctx context.Context, r *leasepb.WatchRequest, send func(*leasepb.WatchResponse) error) error {
	err := f.watch(ctx, r, send)
	if lease.CodeOf(err) != "" {
		return wire.StatusOf(err, wire.Leader{}).Err()
	}
	return err
}

func newHandler(t *testing.T, calls *fakeCalls, origins ...string) *web.Handler {
	t.Helper()
	handler, err := web.New(web.Config{Calls: calls, Origins: origins, Hosts: []string{"example.com"}})
	require.NoError(t, err)
	t.Cleanup(handler.Close)
	return handler
}

// failure is the body of an error response.
type failure struct {
	Error struct {
		Reason, Message string
		Metadata        map[string]string
		Record          map[string]any
		Place           int `json:"queue_position"`
	}
	Leader map[string]string
}

// serve handles a POST with body, or a GET if body is empty.
func serve(
	handler http.Handler,
	url, body string,
	change ...func(*http.Request),
) (*httptest.ResponseRecorder, failure) {
	method := http.MethodGet
	if body != "" {
		method = http.MethodPost
	}
	r := httptest.NewRequest(method, url, strings.NewReader(body))
	for _, c := range change {
		c(r)
	}
	w := httptest.NewRecorder()
	handler.ServeHTTP(w, r)
	var f failure
	_ = json.Unmarshal(w.Body.Bytes(), &f) // f stays empty on error
	return w, f
}

func TestPingMakesNoCall(t *testing.T) {
	calls := &fakeCalls{}
	handler := newHandler(t, calls)
	for _, body := range []string{"", "{}", `{"ping": true}`} {
		w, _ := serve(handler, "/v1/ping", body, func(r *http.Request) { r.Method = http.MethodPost })
		require.Equal(t, http.StatusOK, w.Code, body)
		require.Equal(t, "{}", w.Body.String())
		require.Equal(t, "application/json", w.Header().Get("Content-Type"))
	}
	require.Empty(t, calls.called)
}

// No part of a request is ignored, rounded or replaced. The error names the field.
func TestRequestDecodingIsStrict(t *testing.T) {
	calls := &fakeCalls{}
	handler := newHandler(t, calls)
	// A request may have at most 20,000 JSON values.
	many := `{"renewals": [` + strings.TrimSuffix(strings.Repeat("{},", 30_000), ",") + `]}`
	for _, c := range []struct{ url, body, field string }{
		{"/v1/acquire", `{"key": "k", "requst_id": "r"}`, "requst_id"},
		{"/v1/acquire", `{"key": "k", "requestId": "r"}`, "requestId"},
		{"/v1/acquire", `{"key": "k", "key": "l"}`, "request"},
		{"/v1/acquire", `{"key": 7}`, "key"},
		{"/v1/acquire", "{\"key\": \"k\xff\"}", "key"},
		{"/v1/acquire", `{"key": "\ud800"}`, "key"}, // half of a surrogate pair
		{"/v1/acquire", `{"ttl_ms": 1.5}`, "ttl_ms"},
		{"/v1/acquire", `{"ttl_ms": "1x"}`, "ttl_ms"},
		{"/v1/acquire", `{"ttl_ms": 3000000000}`, "ttl_ms"}, // exceeds an int32
		{"/v1/acquire", `{"attributes": {"a": 1}}`, "attributes"},
		{"/v1/acquire", `{} {}`, "request"},
		{"/v1/acquire", `[]`, "request"},
		{"/v1/acquire", ` `, "request"},
		{"/v1/acquire?request_id=r", `{"key": "k"}`, "request_id"},
		{"/v1/renew", `{"epoch": 9007199254740992}`, "request"}, // 2^53, which JavaScript may have rounded
		{"/v1/renew", `{"epoch": "-1"}`, "epoch"},
		{"/v1/renew", `{"epoch": 123456789012345678901234567890}`, "request"},
		{"/v1/renew-batch", `{"renewals": [{"epoc": "1"}]}`, "renewals"},
		{"/v1/renew-batch", many, "request"},
		{"/v1/lease?kye=k", "", "kye"},
		{"/v1/lease?key=k&key=l", "", "key"},
		{"/v1/lease?key=k&stale=yes", "", "stale"},
		{"/v1/leases?page_size=1e3", "", "page_size"},
		{"/v1/history?prefix=a/&from_index=abc", "", "from_index"},
		{"/v1/lease?key=%zz", "", "URL"},
		{"/v1/watch?syn=true", "", "syn"},
		{"/v1/watch?after=7", "", "after"},
		{"/v1/nothing", "", "URL"},
		{"/v1/lease", `{"key": "k"}`, "URL"},
		{"/v1/acquire", "", "URL"},
	} {
		w, f := serve(handler, c.url, c.body)
		rejected := w.Code >= 400 && w.Code <= 405 && f.Error.Reason == "INVALID"
		namesField := f.Error.Metadata["field"] == c.field && strings.Contains(f.Error.Message, c.field)
		if !rejected || !namesField {
			t.Errorf("%s %.60q: %d, %+v, want the field %s", c.url, c.body, w.Code, f, c.field)
		}
	}

	if len(calls.called) > 0 || calls.inFlight != 0 {
		t.Errorf("invalid requests made the calls %v, want none", calls.called)
	}
	// Large numbers are valid inside strings. The key's escaped quote must not be taken for the end of its string.
	_, f := serve(
		handler,
		"/v1/renew",
		`{"key": "a\"1234567890123456789", "epoch": "9223372036854775807", "ttl_ms": "1000"}`,
	)
	if f.Error.Reason != "" {
		t.Errorf("valid request: %+v, want no error", f)
	}

	r := calls.called[0].(*leasepb.RenewRequest)
	if r.GetEpoch() != 1<<63-1 || r.GetTtlMs() != 1000 || r.GetKey() != `a"1234567890123456789` {
		t.Errorf("decoded request = %v, want the key, epoch and TTL as sent", r)
	}
}

// Each error has its reason and HTTP status. An unknown outcome is never reported as not applied.
func TestFailures(t *testing.T) {
	held := lease.Record{Key: "k", Owner: "o", Epoch: 3}
	for _, c := range []struct {
		err    error
		code   int
		reason lease.Code
	}{
		{
			&lease.HeldError{Record: held, Remaining: 1500 * time.Microsecond, QueuePosition: 4},
			http.StatusConflict,
			lease.CodeHeld,
		},
		{&lease.LostError{Record: held}, http.StatusConflict, lease.CodeLost},
		{&lease.ExhaustedError{Resource: "keys", Limit: 5}, http.StatusTooManyRequests, lease.CodeExhausted},
		{&lease.ForbiddenError{Identity: "i", Permission: "hold"}, http.StatusForbidden, lease.CodeForbidden},
		{lease.ErrUnauthenticated, http.StatusUnauthorized, lease.CodeUnauthenticated},
		{&lease.InUseError{Key: "k", Problem: "p"}, http.StatusConflict, lease.CodeKeyInUse},
		{lease.ErrUnavailable, http.StatusServiceUnavailable, lease.CodeUnavailable},
		{lease.ErrOutcomeUnknown, http.StatusGatewayTimeout, lease.CodeOutcomeUnknown},
		{errors.New("a bug"), http.StatusGatewayTimeout, lease.CodeOutcomeUnknown},
		{context.DeadlineExceeded, http.StatusGatewayTimeout, lease.CodeOutcomeUnknown},
	} {
		w, f := serve(newHandler(t, &fakeCalls{err: c.err}), "/v1/release", `{"key": "k"}`)
		wantsLeader := c.err != context.DeadlineExceeded
		if w.Code != c.code || f.Error.Reason != string(c.reason) || (wantsLeader && f.Leader["id"] != "n1") {
			t.Errorf("%v: response = %d, %+v, want %d %s with leader n1", c.err, w.Code, f, c.code, c.reason)
		}
		// The remaining 1.5 ms are rounded up.
		if c.reason == lease.CodeHeld &&
			(f.Error.Record["epoch"] != "3" || f.Error.Record["remaining_ms"] != 2.0 || f.Error.Place != 4) {
			t.Errorf("LEASE_HELD body = %+v, want epoch 3, 2 ms remaining and queue position 4", f)
		}
		authenticate := w.Header().Get("WWW-Authenticate")
		if (authenticate == "Bearer") != (w.Code == http.StatusUnauthorized) {
			t.Errorf("%v: WWW-Authenticate is %q, want Bearer exactly with status 401", c.err, authenticate)
		}
	}

	// A read changes nothing, so its failure is never an unknown outcome.
	w, f := serve(newHandler(t, &fakeCalls{err: errors.New("a bug")}), "/v1/lease?key=k", "")
	if w.Code != http.StatusServiceUnavailable || f.Error.Reason != "UNAVAILABLE" {
		t.Errorf("failed read: %d, %+v, want 503 UNAVAILABLE", w.Code, f)
	}
	w, f = serve(newHandler(t, &fakeCalls{}), "/v1/release", strings.Repeat(" ", 1<<20+1))
	if w.Code != http.StatusRequestEntityTooLarge || f.Error.Reason != "EXHAUSTED" {
		t.Errorf("a request that is too large: %d, %+v, want 413 EXHAUSTED", w.Code, f)
	}
}

// A page from another site must not be able to use the API through its visitor's browser. The handler's own host is
// example.com, which is also the default host of a test request.
func TestOrigins(t *testing.T) {
	const trusted = "https://leases.example.org"
	handler := newHandler(t, &fakeCalls{response: &leasepb.Result{}}, trusted)
	type changes = []func(*http.Request)
	header := func(name, value string) func(*http.Request) {
		return func(r *http.Request) { r.Header.Set(name, value) }
	}
	host := func(host string) func(*http.Request) {
		return func(r *http.Request) { r.Host = host }
	}
	for name, c := range map[string]struct {
		change      changes
		code        int
		allowOrigin string // Access-Control-Allow-Origin
	}{
		"no browser": {nil, http.StatusOK, ""},
		"same origin": {
			changes{header("Sec-Fetch-Site", "same-origin"), header("Origin", "https://example.com")},
			http.StatusOK,
			"",
		},
		"cross origin": {
			changes{header("Sec-Fetch-Site", "cross-site"), header("Origin", "https://evil.example")},
			http.StatusForbidden,
			"",
		},
		"cross origin, old browser": {
			changes{header("Origin", "https://evil.example")},
			http.StatusForbidden,
			"",
		},
		"origin is not UTF-8": {
			changes{header("Origin", "https://\xff")},
			http.StatusForbidden,
			"",
		},
		"null origin": {
			changes{header("Sec-Fetch-Site", "cross-site"), header("Origin", "null")},
			http.StatusForbidden,
			"",
		},
		"trusted origin": {
			changes{header("Sec-Fetch-Site", "cross-site"), header("Origin", trusted)},
			http.StatusOK,
			trusted,
		},
		"DNS rebinding": { // the attacker's name resolves to the node, so the browser sees the same origin
			changes{host("evil.example:7201"), header("Sec-Fetch-Site", "same-origin")},
			http.StatusForbidden,
			"",
		},
		"a client library under any name": { // a page cannot set a header that starts with Sec-
			changes{host("leases.example:7201"), header("Sec-Leasenode-Client", "python")},
			http.StatusOK,
			"",
		},
		"a node at localhost":          {changes{host("localhost:7201")}, http.StatusOK, ""},
		"a node at 127.0.0.1":          {changes{host("127.0.0.1:7201")}, http.StatusOK, ""},
		"a node at ::1":                {changes{host("[::1]:7201")}, http.StatusOK, ""},
		"the host of a trusted origin": {changes{host("leases.example.org")}, http.StatusOK, ""},
	} {
		w, f := serve(handler, "/v1/release", `{"key": "k"}`, c.change...)
		if w.Code != c.code || w.Header().Get("Access-Control-Allow-Origin") != c.allowOrigin {
			t.Errorf("%s: %d, %v, %+v, want %d with allowed origin %q",
				name, w.Code, w.Header(), f, c.code, c.allowOrigin)
		}
	}

	preflight := func(r *http.Request) { r.Method = http.MethodOptions }
	w, _ := serve(handler, "/v1/release", "", preflight, header("Origin", trusted))
	if w.Code != http.StatusNoContent ||
		!strings.Contains(w.Header().Get("Access-Control-Allow-Headers"), "Authorization") {
		t.Errorf("preflight from a trusted origin: %d, %v, want 204 allowing Authorization", w.Code, w.Header())
	}

	if w, _ := serve(handler, "/v1/release", "", preflight, header("Origin", "https://evil.example")); w.Code < 400 ||
		w.Header().Get("Access-Control-Allow-Origin") != "" {
		t.Errorf("preflight from another origin: %d, %v, want a rejection with no allowed origin", w.Code, w.Header())
	}

	for _, origin := range []string{"leases.example.org", "https://leases.example.org/page", "*"} {
		_, err := web.New(web.Config{Calls: &fakeCalls{}, Origins: []string{origin}})
		if err == nil || !strings.Contains(err.Error(), origin) {
			t.Errorf("New(origin %q) = %v, want an error that names it", origin, err)
		}
	}
}

// The JSON omits the applied index, the client's token does not become outgoing gRPC metadata, and backup and
// restore have no HTTP routes.
func TestGatewayKeepsHTTPAndGRPCApart(t *testing.T) {
	calls := &fakeCalls{response: &leasepb.Result{Leader: &leasepb.Leader{Id: "n1", AppliedIndex: new(uint64(7))}}}
	handler := newHandler(t, calls)
	w, _ := serve(
		handler,
		"/v1/lease?key=k",
		"",
		func(r *http.Request) { r.Header.Set("Authorization", "Bearer secret") },
	)
	require.Contains(t, w.Body.String(), `"leader":{"id":"n1","api_addr":""}`)
	require.Empty(t, calls.outgoing, "a follower would forward these headers")

	for _, path := range []string{"/v1/backup", "/v1/restore", leasepb.ClusterService_Restore_FullMethodName} {
		w, _ := serve(handler, path, "{}")
		require.Equal(t, http.StatusNotFound, w.Code, path)
	}
}
