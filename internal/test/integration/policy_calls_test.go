package integration_test

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/lease"
)

// calls returns every kind of client request, by name. policy_test.go lists the names that each identity may call.
//
// By default, a request is for a key under orders/ and the owner worker-1. "Elsewhere" means a key outside orders/, and
// "for another" means another owner. Only the policy's decision matters, so a request may fail afterward, as those with
// the made-up epoch 9 do.
func calls() map[string]func(context.Context, *client.Client) error {
	return map[string]func(context.Context, *client.Client) error{
		"acquire": func(ctx context.Context, s *client.Client) error {
			_, err := s.Acquire(ctx, lease.AcquireRequest{Key: "orders/7", Owner: "worker-1", TTL: time.Minute})
			return err
		},
		"acquire for another": func(ctx context.Context, s *client.Client) error {
			_, err := s.Acquire(ctx, lease.AcquireRequest{Key: "orders/8", Owner: "worker-2", TTL: time.Minute})
			return err
		},
		"acquire elsewhere": func(ctx context.Context, s *client.Client) error {
			_, err := s.Acquire(ctx, lease.AcquireRequest{
				Key:   "jobs/7",
				Owner: "worker-1",
				TTL:   time.Minute,
				Wait:  time.Millisecond,
			})
			return err
		},
		"renew": func(ctx context.Context, s *client.Client) error {
			_, err := s.Renew(ctx, lease.RenewRequest{Key: "orders/7", Owner: "worker-1", Epoch: 9, TTL: time.Minute})
			return err
		},
		"release": func(ctx context.Context, s *client.Client) error {
			_, err := s.Release(ctx, lease.ReleaseRequest{Key: "orders/7", Owner: "worker-1", Epoch: 9})
			return err
		},
		"wait": func(ctx context.Context, s *client.Client) error {
			_, err := s.Acquire(ctx, lease.AcquireRequest{
				Key:   "orders/6",
				Owner: "worker-1",
				TTL:   time.Minute,
				Wait:  time.Millisecond,
			})
			return err
		},
		"renew for another": func(ctx context.Context, s *client.Client) error {
			_, err := s.Renew(ctx, lease.RenewRequest{Key: "orders/7", Owner: "worker-2", Epoch: 9, TTL: time.Minute})
			return err
		},
		"release for another": func(ctx context.Context, s *client.Client) error {
			_, err := s.Release(ctx, lease.ReleaseRequest{Key: "orders/7", Owner: "worker-2", Epoch: 9})
			return err
		},
		"renew a batch": func(ctx context.Context, s *client.Client) error {
			return firstOutcome(s.BatchRenew(ctx, []lease.RenewRequest{{
				Key:   "orders/7",
				Owner: "worker-1",
				Epoch: 9,
				TTL:   time.Minute,
			}}))
		},
		"release a batch": func(ctx context.Context, s *client.Client) error {
			return firstOutcome(s.BatchRelease(ctx, []lease.ReleaseRequest{{
				Key:   "orders/7",
				Owner: "worker-1",
				Epoch: 9,
			}}))
		},
		"release a batch elsewhere": func(ctx context.Context, s *client.Client) error {
			return firstOutcome(s.BatchRelease(ctx, []lease.ReleaseRequest{{
				Key:   "jobs/7",
				Owner: "worker-1",
				Epoch: 9,
			}}))
		},
		"settings": func(ctx context.Context, s *client.Client) error {
			_, err := s.Settings(ctx)
			return err
		},
		"forget": func(ctx context.Context, s *client.Client) error {
			_, err := s.Forget(ctx, lease.ForgetRequest{Key: "orders/7", Owner: "worker-1", Epoch: 9})
			return err
		},
		"get": func(ctx context.Context, s *client.Client) error {
			_, err := s.Get(ctx, lease.GetRequest{Key: "orders/7"})
			return err
		},
		"get stale elsewhere": func(ctx context.Context, s *client.Client) error {
			_, err := s.Get(ctx, lease.GetRequest{Key: "jobs/7", Consistency: lease.Stale})
			return err
		},
		"list": func(ctx context.Context, s *client.Client) error {
			_, err := s.List(ctx, lease.ListRequest{Prefix: "orders/"})
			return err
		},
		"list all": func(ctx context.Context, s *client.Client) error {
			_, err := s.List(ctx, lease.ListRequest{})
			return err
		},
		"history": func(ctx context.Context, s *client.Client) error {
			_, err := s.History(ctx, lease.HistoryRequest{Key: "orders/7"})
			return err
		},
		"history of a prefix": func(ctx context.Context, s *client.Client) error {
			_, err := s.History(ctx, lease.HistoryRequest{Prefix: "orders/"})
			return err
		},
		"history of all": func(ctx context.Context, s *client.Client) error {
			_, err := s.History(ctx, lease.HistoryRequest{})
			return err
		},
		"waiters": func(ctx context.Context, s *client.Client) error {
			_, err := s.Waiters(ctx, lease.WaitersRequest{Key: "orders/7"})
			return err
		},
		"watch": func(ctx context.Context, s *client.Client) error {
			return tryWatch(ctx, s, lease.WatchRequest{Prefix: "orders/"})
		},
		"watch all": func(ctx context.Context, s *client.Client) error {
			return tryWatch(ctx, s, lease.WatchRequest{})
		},
		"evict": func(ctx context.Context, s *client.Client) error {
			_, err := s.Evict(ctx, lease.EvictRequest{Key: "orders/7", Epoch: 9, Mode: lease.EvictNow})
			return err
		},
		"evict elsewhere": func(ctx context.Context, s *client.Client) error {
			_, err := s.Evict(ctx, lease.EvictRequest{Key: "jobs/7", Epoch: 9, Mode: lease.EvictAtEnd})
			return err
		},
		"retire": func(ctx context.Context, s *client.Client) error {
			// Invalid keys under a permitted prefix must not make the call forbidden.
			_, err := s.Retire(ctx, lease.RetireRequest{
				Keys: []string{"orders/8", "orders/9", "orders/\n", "orders/\xff"},
				Mode: lease.RetireFree,
			})
			return err
		},
		"retire also elsewhere": func(ctx context.Context, s *client.Client) error {
			_, err := s.Retire(ctx, lease.RetireRequest{Keys: []string{"orders/8", "jobs/7"}, Mode: lease.RetireFree})
			return err
		},
		"backup": func(ctx context.Context, s *client.Client) error { return s.Backup(ctx, io.Discard) },
		"restore": func(ctx context.Context, s *client.Client) error {
			_, err := s.Restore(ctx, []byte("no step"))
			return err
		},
		"status": func(ctx context.Context, s *client.Client) error {
			_, err := s.Status(ctx)
			return err
		},
		"change settings": func(ctx context.Context, s *client.Client) error {
			_, err := s.ChangeSettings(ctx, map[string]uint64{"max-keys": 1000})
			return err
		},
		"change members": func(ctx context.Context, s *client.Client) error {
			return s.ChangeMember(ctx, lease.MemberChange{Action: lease.MemberPromote, ID: "n9"})
		},
	}
}

func firstOutcome(outcomes []lease.Outcome, err error) error {
	if err != nil {
		return err
	}
	return outcomes[0].Err
}

// tryWatch starts a watch, and returns the error of its first update.
func tryWatch(ctx context.Context, s *client.Client, r lease.WatchRequest) error {
	for _, err := range s.Watch(ctx, r) {
		return err
	}
	return nil
}

// webCall is an HTTP request. name is the entry of [calls] that the same identities may make, which is not always the
// same operation: opening a session, for example, is named "renew".
type webCall struct{ name, path, body string }

func webCalls() []webCall {
	return []webCall{
		{"acquire", "/v1/acquire", `{"key": "orders/7", "owner": "worker-1", "ttl_ms": 60000}`},
		{"acquire for another", "/v1/acquire", `{"key": "orders/8", "owner": "worker-2", "ttl_ms": 60000}`},
		{
			"acquire elsewhere",
			"/v1/acquire",
			`{"key": "jobs/7", "owner": "worker-1", "ttl_ms": 60000, "request_id": "r", "wait_ms": 1}`,
		},
		{"renew", "/v1/renew", `{"key": "orders/7", "owner": "worker-1", "epoch": "9", "ttl_ms": 60000}`},
		{
			"renew a batch",
			"/v1/renew-batch",
			`{"renewals": [{"key": "orders/7", "owner": "worker-1", "epoch": "9", "ttl_ms": 60000}]}`,
		},
		{"release", "/v1/release", `{"key": "orders/7", "owner": "worker-1", "epoch": "9"}`},
		{
			"release a batch",
			"/v1/release-batch",
			`{"releases": [{"key": "orders/7", "owner": "worker-1", "epoch": "9"}]}`,
		},
		{"renew", "/v1/open-session", `{"owner": "worker-1", "ttl_ms": 60000}`},
		{"renew for another", "/v1/open-session", `{"owner": "worker-2", "ttl_ms": 60000}`},
		{"renew", "/v1/renew-session", `{"session": "999", "owner": "worker-1"}`},
		{"renew for another", "/v1/renew-session", `{"session": "999", "owner": "worker-2"}`},
		{"list all", "/v1/sessions", ""},
		{"get", "/v1/lease?key=orders/7", ""},
		{"history", "/v1/history?key=orders/7", ""},
		{"history of all", "/v1/history", ""},
		{"retire", "/v1/retire", `{"keys": ["orders/8", "orders/9"]}`},
		{"settings", "/v1/settings", ""},
		{"forget", "/v1/forget", `{"key": "orders/7", "owner": "worker-1", "epoch": "9"}`},
		{"get stale elsewhere", "/v1/lease?key=jobs/7&stale=true", ""},
		{"list", "/v1/leases?prefix=orders/", ""},
		{"list all", "/v1/leases", ""},
		{"waiters", "/v1/waiters?key=orders/7", ""},
		{"watch", "/v1/watch?prefix=orders/", ""},
		{"watch all", "/v1/watch", ""},
		{"evict", "/v1/evict", `{"key": "orders/7", "epoch": "9", "now": true}`},
		{"retire also elsewhere", "/v1/retire", `{"keys": ["orders/8", "jobs/7"]}`},
		{"status", "/v1/status", ""},
		{"ping", "/v1/ping", `{}`},
		{"change settings", "/v1/settings", `{"settings": {"max-keys": "1000"}}`},
		{"change members", "/v1/members", `{"action": "promote", "id": "n9"}`},
		{"change members", "/v1/init", `{}`},
	}
}

func (r webCall) method() string {
	if r.body != "" {
		return http.MethodPost
	}
	return http.MethodGet
}

// This keeps the policy tests complete when a route is added.
func TestWebCallsHaveEveryRoute(t *testing.T) {
	var spec struct{ Paths map[string]map[string]any }
	err := json.Unmarshal(read(t, "../../server/web/lease.openapi.json"), &spec)
	if err != nil || len(spec.Paths) == 0 {
		t.Fatalf("no routes: %v", err)
	}
	for path, methods := range spec.Paths {
		for method := range methods {
			if !slices.ContainsFunc(webCalls(), func(r webCall) bool {
				// The added "?" makes this compare whole paths, with or without a query.
				return strings.EqualFold(r.method(), method) && strings.HasPrefix(r.path+"?", path+"?")
			}) {
				t.Errorf("%s %s is missing from webCalls", method, path)
			}
		}
	}
}

// send returns the response's status and the start of its body.
func (r webCall) send(c *policyCluster, store webStore) (int, string) {
	c.t.Helper()
	request, err := http.NewRequestWithContext(
		c.within(time.Minute),
		r.method(),
		store.base+r.path,
		strings.NewReader(r.body),
	)
	require.NoError(c.t, err)
	result, err := store.client.Do(request)
	require.NoError(c.t, err)
	defer result.Body.Close()
	text := make([]byte, 500)
	n, _ := result.Body.Read(text) // a watch never ends
	return result.StatusCode, string(text[:n])
}

// httpStore returns an HTTP client for node i with the certificate of identity, or none if it is
// empty.
func (c *policyCluster) httpStore(identity string, i int) webStore {
	c.t.Helper()
	files := tlsfiles.Files{CA: filepath.Join(c.authority.dir, certs.CAFile)}
	if identity != "" {
		files = c.authority.files(identity)
	}
	return c.httpStoreWith(files, i)
}

// httpStoreWith is httpStore for any certificate.
func (c *policyCluster) httpStoreWith(files tlsfiles.Files, i int) webStore {
	c.t.Helper()
	transport := c.transport(clientTLS(c.t, files))
	transport.ForceAttemptHTTP2 = true
	return webStore{"https://" + c.APIs[i], &http.Client{Transport: transport}}
}
