package node_test

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/app/node"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/internal/test/nodetest"
	"github.com/leasenode/leasenode/lease"
)

const policy = `
rules:
  - identities: [client]
    permissions: [read, hold, forget, admin]
    keys: ["*"]
  - identities: [worker-1]
    permissions: [hold, read]
    keys: ["orders/*"]
    owner: "{identity}"
  - identities: [reader]
    permissions: [read]
    keys: ["*"]
  - identities: [operator]
    permissions: [admin]
  - identities: [evictor]
    permissions: [evict]
    keys: ["orders/*"]
  - identities: [eraser]
    permissions: [forget]
    keys: ["orders/*"]
`

// policedCluster is a secure cluster with a policy.
type policedCluster struct {
	*cluster
	authority authority
	path      string
	webs      []string // addresses of the HTTP interface, by node
	log       logBook  // of all nodes, at all levels
}

func startPoliced(t *testing.T) *policedCluster {
	t.Helper()
	c := newPoliced(t, 3)
	c.startAll()
	return c
}

// newPoliced returns a cluster whose nodes have not started.
func newPoliced(t *testing.T, nodes int) *policedCluster {
	t.Helper()
	a := newAuthority(t)
	c := &policedCluster{cluster: secureCluster(t, a, nodes), authority: a, path: filepath.Join(t.TempDir(), "policy.yaml")}
	c.write(policy)
	secured := c.change
	c.change = func(cfg *node.Config, deps *node.Deps) {
		secured(cfg, deps)
		cfg.Policy = c.path
		deps.Logger = hclog.New(&hclog.LoggerOptions{Output: &c.log, Level: hclog.Trace})
	}
	c.webs = c.serveWeb()
	return c
}

func (c *policedCluster) write(text string) {
	c.t.Helper()
	write(c.t, c.path, []byte(text))
}

// as returns a client with the certificate of identity that knows node i only.
func (c *policedCluster) as(identity string, i int) *client.Client {
	c.t.Helper()
	return c.with(c.authority.files(identity), i)
}

// with is as for any certificate.
func (c *policedCluster) with(files tlsfiles.Files, i int) *client.Client {
	c.t.Helper()
	dialed, err := nodetest.Dial([]string{c.APIs[i]}, client.WithFixedEndpoints(), client.WithTLS(client.TLSFiles(files)))
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = dialed.Close() })
	return dialed
}

// calls are all that a client can ask for, by what it is.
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
			_, err := s.Acquire(ctx, lease.AcquireRequest{Key: "jobs/7", Owner: "worker-1", TTL: time.Minute, Wait: time.Millisecond})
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
			_, err := s.Acquire(ctx, lease.AcquireRequest{Key: "orders/6", Owner: "worker-1", TTL: time.Minute, Wait: time.Millisecond})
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
			return firstOutcome(s.BatchRenew(ctx, []lease.RenewRequest{{Key: "orders/7", Owner: "worker-1", Epoch: 9, TTL: time.Minute}}))
		},
		"release a batch": func(ctx context.Context, s *client.Client) error {
			return firstOutcome(s.BatchRelease(ctx, []lease.ReleaseRequest{{Key: "orders/7", Owner: "worker-1", Epoch: 9}}))
		},
		"release a batch elsewhere": func(ctx context.Context, s *client.Client) error {
			return firstOutcome(s.BatchRelease(ctx, []lease.ReleaseRequest{{Key: "jobs/7", Owner: "worker-1", Epoch: 9}}))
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
			return firstOf(ctx, s, lease.WatchRequest{Prefix: "orders/"})
		},
		"watch all": func(ctx context.Context, s *client.Client) error { return firstOf(ctx, s, lease.WatchRequest{}) },
		"evict": func(ctx context.Context, s *client.Client) error {
			_, err := s.Evict(ctx, lease.EvictRequest{Key: "orders/7", Epoch: 9, Mode: lease.EvictNow})
			return err
		},
		"evict elsewhere": func(ctx context.Context, s *client.Client) error {
			_, err := s.Evict(ctx, lease.EvictRequest{Key: "jobs/7", Epoch: 9, Mode: lease.EvictAtEnd})
			return err
		},
		"retire": func(ctx context.Context, s *client.Client) error {
			_, err := s.Retire(ctx, lease.RetireRequest{Keys: []string{"orders/8", "orders/9"}, Mode: lease.RetireFree})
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

func firstOf(ctx context.Context, s *client.Client, r lease.WatchRequest) error {
	for _, err := range s.Watch(ctx, r) {
		return err
	}
	return nil
}

// webCall is one of calls, by HTTP.
type webCall struct{ name, path, body string }

func webCalls() []webCall {
	return []webCall{
		{"acquire", "/v1/acquire", `{"key": "orders/7", "owner": "worker-1", "ttl_ms": 60000}`},
		{"acquire for another", "/v1/acquire", `{"key": "orders/8", "owner": "worker-2", "ttl_ms": 60000}`},
		{"acquire elsewhere", "/v1/acquire", `{"key": "jobs/7", "owner": "worker-1", "ttl_ms": 60000, "request_id": "r", "wait_ms": 1}`},
		{"renew", "/v1/renew", `{"key": "orders/7", "owner": "worker-1", "epoch": "9", "ttl_ms": 60000}`},
		{"renew a batch", "/v1/renew-batch", `{"renewals": [{"key": "orders/7", "owner": "worker-1", "epoch": "9", "ttl_ms": 60000}]}`},
		{"release", "/v1/release", `{"key": "orders/7", "owner": "worker-1", "epoch": "9"}`},
		{"release a batch", "/v1/release-batch", `{"releases": [{"key": "orders/7", "owner": "worker-1", "epoch": "9"}]}`},
		{"get", "/v1/lease?key=orders/7", ""},
		{"history", "/v1/history?key=orders/7", ""},
		{"history of all", "/v1/history", ""},
		{"retire", "/v1/retire", `{"keys": ["orders/8", "orders/9"]}`},
		{"settings", "/v1/settings", ""},
		{"forget", "/v1/forget", `{"key": "orders/7", "owner": "worker-1", "epoch": "9"}`},
		{"get stale elsewhere", "/v1/lease?key=jobs/7&stale=true", ""},
		{"list", "/v1/leases?prefix=orders/", ""},
		{"list all", "/v1/leases", ""},
		{"list", "/v1/rejections?prefix=orders/", ""},
		{"list all", "/v1/rejections", ""},
		{"waiters", "/v1/waiters?key=orders/7", ""},
		{"watch", "/v1/watch?prefix=orders/", ""},
		{"watch all", "/v1/watch", ""},
		{"evict", "/v1/evict", `{"key": "orders/7", "epoch": "9", "now": true}`},
		{"retire also elsewhere", "/v1/retire", `{"keys": ["orders/8", "jobs/7"]}`},
		{"status", "/v1/status", ""},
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

// TestWebCallsHaveEveryRoute holds that the tests of the policy cover a new route.
func TestWebCallsHaveEveryRoute(t *testing.T) {
	var described struct{ Paths map[string]map[string]any }
	if err := json.Unmarshal(read(t, "../../server/webpb/web.openapi.json"), &described); err != nil || len(described.Paths) == 0 {
		t.Fatalf("no routes: %v", err)
	}
	for path, methods := range described.Paths {
		for method := range methods {
			if !slices.ContainsFunc(webCalls(), func(r webCall) bool {
				return strings.EqualFold(r.method(), method) && strings.HasPrefix(r.path+"?", path+"?")
			}) {
				t.Errorf("%s %s is missing", method, path)
			}
		}
	}
}

// ask returns the status of the answer to r, and the beginning of its text.
func (r webCall) ask(c *policedCluster, store webStore) (int, string) {
	c.t.Helper()
	request, err := http.NewRequestWithContext(c.within(time.Minute), r.method(), store.base+r.path, strings.NewReader(r.body))
	if err != nil {
		c.t.Fatal(err)
	}
	result, err := store.client.Do(request)
	if err != nil {
		c.t.Fatal(err)
	}
	defer result.Body.Close()
	text := make([]byte, 500)
	n, _ := result.Body.Read(text) // a watch goes on
	return result.StatusCode, string(text[:n])
}

// byHTTP returns the store that node i serves by HTTP to a client with the certificate of identity;
// "" for none.
func (c *policedCluster) byHTTP(identity string, i int) webStore {
	c.t.Helper()
	files := tlsfiles.Files{CA: filepath.Join(c.authority.dir, certs.CAFile)}
	if identity != "" {
		files = c.authority.files(identity)
	}
	return c.byHTTPWith(files, i)
}

// byHTTPWith is byHTTP for any certificate.
func (c *policedCluster) byHTTPWith(files tlsfiles.Files, i int) webStore {
	c.t.Helper()
	transport := &http.Transport{TLSClientConfig: clientTLS(c.t, files), ForceAttemptHTTP2: true}
	c.t.Cleanup(transport.CloseIdleConnections)
	return webStore{"https://" + c.webs[i], &http.Client{Transport: transport}}
}

// TestWhoIsUnknownByHTTP holds that a client without a certificate gets the description of the
// interface, and nothing else unless the policy knows its token.
func TestWhoIsUnknownByHTTP(t *testing.T) {
	t.Parallel()
	c := startPoliced(t)
	stranger := c.byHTTP("", 0)
	if code, text := (webCall{path: "/openapi.json"}).ask(c, stranger); code != http.StatusOK {
		t.Errorf("the description: %d, %s", code, text)
	}
	for _, r := range webCalls() {
		if code, text := r.ask(c, stranger); code != http.StatusUnauthorized {
			t.Errorf("%s: %d, %s", r.name, code, text)
		}
	}
	c.write(fmt.Sprintf("%s\ntokens:\n  - identity: reader\n    sha256: %x\n", policy, sha256.Sum256([]byte("secret"))))
	c.eventually("the token is known", func(ctx context.Context) bool {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, stranger.base+"/v1/leases", nil)
		if err != nil {
			t.Fatal(err)
		}
		request.Header.Set("Authorization", "Bearer secret")
		result, err := stranger.client.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		_ = result.Body.Close()
		return result.StatusCode == http.StatusOK && result.ProtoMajor == 2
	})
	c.Stop(0)
	policed := c.change
	c.change = func(cfg *node.Config, deps *node.Deps) {
		policed(cfg, deps)
		cfg.Policy = ""
	}
	c.Start(0)
	if code, text := (webCall{path: "/v1/status"}).ask(c, stranger); code != http.StatusUnauthorized {
		t.Errorf("without a policy: %d, %s", code, text)
	}
	if code, text := (webCall{path: "/v1/status"}).ask(c, c.byHTTP("reader", 0)); code != http.StatusOK {
		t.Errorf("with a certificate, without a policy: %d, %s", code, text)
	}
}

// TestClientsDoWhatTheyMay tries every call as every client, at the leader and through another
// node, by gRPC and by HTTP.
func TestClientsDoWhatTheyMay(t *testing.T) {
	t.Parallel()
	c := startPoliced(t)
	leader := c.leader()
	allowed := map[string][]string{
		"worker-1": {"acquire", "wait", "renew", "renew a batch", "release", "release a batch", "get", "list", "history", "history of a prefix", "waiters", "watch", "status", "settings"},
		"reader":   {"get", "get stale elsewhere", "list", "list all", "history", "history of a prefix", "history of all", "waiters", "watch", "watch all", "status", "settings"},
		"operator": {"change settings", "change members", "backup", "restore", "status", "settings"},
		"evictor":  {"evict", "retire", "status", "settings"},
		"eraser":   {"forget", "status", "settings"},
		"nobody":   {"status", "settings"},
	}
	for identity, may := range allowed {
		for _, i := range []int{leader, (leader + 1) % 3} {
			if testing.Short() && i == leader && identity != "worker-1" {
				continue // each node decides by the same policy
			}
			store := c.as(identity, i)
			for _, name := range slices.Sorted(maps.Keys(calls())) {
				err := calls()[name](c.within(time.Minute), store)
				if rejected := lease.CodeOf(err) == lease.CodeForbidden; rejected == slices.Contains(may, name) || lease.CodeOf(err) == lease.CodeUnavailable {
					t.Errorf("%s, %s at %s: %v", identity, name, c.Peers[i].ID, err)
				}
			}
			web := c.byHTTP(identity, i)
			for _, r := range webCalls() {
				code, result := r.ask(c, web)
				rejected := code == http.StatusForbidden || strings.HasSuffix(r.path, "-batch") && strings.Contains(result, string(lease.CodeForbidden))
				if rejected == slices.Contains(may, r.name) || code == http.StatusServiceUnavailable || code == http.StatusUnauthorized {
					t.Errorf("%s, %s by HTTP at %s: %d, %s", identity, r.name, c.Peers[i].ID, code, result)
				}
			}
		}
	}
	c.namesWhoEvicts(leader)
	outcomes, err := c.as("worker-1", leader).BatchRenew(c.within(time.Minute), []lease.RenewRequest{
		{Key: "jobs/1", Owner: "worker-1", Epoch: 1, TTL: time.Minute},
		{Key: "orders/7", Owner: "worker-1", Epoch: 9, TTL: time.Minute},
		{Key: "orders/7", Owner: "worker-2", Epoch: 9, TTL: time.Minute},
	})
	var codes []lease.Code
	for _, o := range outcomes {
		codes = append(codes, lease.CodeOf(o.Err))
	}
	if !slices.Equal(codes, []lease.Code{lease.CodeForbidden, lease.CodeLost, lease.CodeForbidden}) {
		t.Errorf("a batch of which some is allowed: %v, %v", codes, err)
	}
}

// namesWhoEvicts holds that the history has the identity of the client, whatever it says.
func (c *policedCluster) namesWhoEvicts(leader int) {
	c.t.Helper()
	admin := c.as("client", leader)
	result, err := admin.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "orders/taken", Owner: "o", TTL: time.Minute})
	if err != nil {
		c.t.Fatal(err)
	}
	if _, err := c.as("evictor", (leader+1)%3).Evict(c.within(time.Minute), lease.EvictRequest{Key: "orders/taken", Epoch: result.Record.Epoch, Mode: lease.EvictNow, By: "somebody else"}); err != nil {
		c.t.Fatal(err)
	}
	page, err := admin.History(c.within(time.Minute), lease.HistoryRequest{Key: "orders/taken"})
	if err != nil || len(page.Entries) != 2 || page.Entries[1].By != "evictor" {
		c.t.Errorf("%+v, %v", page.Entries, err)
	}
}

// TestPolicyChangesWhileTheClusterServes takes rights away from a client that holds a lease,
// watches and waits. A policy with a mistake changes nothing.
func TestPolicyChangesWhileTheClusterServes(t *testing.T) {
	t.Parallel()
	c := startPoliced(t)
	worker := c.as("worker-1", (c.leader()+1)%3)
	held, err := worker.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "orders/7", Owner: "worker-1", TTL: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	renew := lease.RenewRequest{Key: "orders/7", Owner: "worker-1", Epoch: held.Record.Epoch, TTL: time.Hour}
	ended := make(chan error, 2)
	watching := make(chan struct{})
	go func() {
		var last error
		began := sync.OnceFunc(func() { close(watching) })
		for _, err := range worker.Watch(c.within(time.Minute), lease.WatchRequest{Prefix: "orders/"}) {
			last = err
			began()
		}
		ended <- last
	}()
	<-watching
	go func() {
		_, err := worker.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "orders/7", Owner: "worker-1", TTL: time.Minute, Wait: time.Minute})
		ended <- err
	}()

	hash := c.policies()[0]
	c.write(strings.Replace(policy, "permissions: [hold, read]", "permissions: [hodl]", 1))
	c.eventually("all nodes have logged the mistake", func(context.Context) bool { return strings.Count(c.log.String(), "hodl") >= len(c.Peers) })
	if _, err := worker.Renew(c.within(time.Minute), renew); err != nil {
		t.Errorf("after a policy with a mistake: %v", err)
	}
	c.write(strings.Replace(policy, "worker-1", "worker-9", 1))
	for range 2 {
		if err := <-ended; !permissionRevoked(err) {
			t.Errorf("it goes on without the right: %v", err)
		}
	}
	c.eventually("all nodes have the new policy", func(context.Context) bool {
		all := c.policies()
		return all[0] != hash && all[0] == all[1] && all[1] == all[2]
	})
	if _, err := worker.Renew(c.within(time.Minute), renew); lease.CodeOf(err) != lease.CodeForbidden {
		t.Errorf("a renewal without the right: %v", err)
	}
	if _, err := c.dial().Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "orders/7", Owner: "other", TTL: time.Minute}); lease.CodeOf(err) != lease.CodeHeld {
		t.Errorf("the lease ended with the right: %v", err)
	}
}

// TestRevokingPermissionEndsAWait holds that a client without the right does not get the key for which
// it has waited: neither at once nor with a poll that it sent before.
func TestRevokingPermissionEndsAWait(t *testing.T) {
	t.Parallel()
	c := startPoliced(t)
	holder := c.dial()
	held, err := holder.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "orders/7", Owner: "other", TTL: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() {
		_, err := c.as("worker-1", (c.leader()+1)%3).Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "orders/7", Owner: "worker-1", TTL: time.Hour, Wait: time.Minute})
		ended <- err
	}()
	c.eventually("the client waits", func(ctx context.Context) bool {
		page, err := holder.Waiters(ctx, lease.WaitersRequest{Key: "orders/7"})
		return err == nil && len(page.Waiters) == 1
	})
	hash := c.policies()[0]
	c.write(strings.Replace(policy, "worker-1", "worker-9", 1))
	c.eventually("all nodes have the new policy", func(context.Context) bool {
		return !slices.Contains(c.policies(), hash)
	})
	if _, err := holder.Release(c.within(time.Minute), lease.ReleaseRequest{Key: "orders/7", Owner: "other", Epoch: held.Record.Epoch}); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; !permissionRevoked(err) {
		t.Errorf("the client that waited: %v", err)
	}
}

// permissionRevoked reports whether a watch or a wait has ended for the lack of a right. If a poll of
// the wait was cut short, its outcome is unknown, and the error quotes the rejection.
func permissionRevoked(err error) bool {
	code := lease.CodeOf(err)
	return code == lease.CodeForbidden || code == lease.CodeOutcomeUnknown && strings.Contains(err.Error(), "does not have permission")
}

// policies returns the policy of each node, from a status for which all have responded.
func (c *policedCluster) policies() []string {
	c.t.Helper()
	client := c.dial()
	var all []string
	c.eventually("all nodes report their policy", func(ctx context.Context) bool {
		status, err := client.Status(ctx)
		all = nil
		for _, m := range status.Members {
			all = append(all, m.Policy)
		}
		return err == nil && !slices.Contains(all, "")
	})
	return all
}

// TestBadPolicyStopsTheStart holds that a node does not start with a policy that it cannot use.
func TestBadPolicyStopsTheStart(t *testing.T) {
	t.Parallel()
	c := secureCluster(t, newAuthority(t), 1)
	secured := c.change
	path := filepath.Join(t.TempDir(), "policy.yaml")
	for text, want := range map[string]string{"rules:\n  - identities: [a]": "line 2: the rule has no permissions", "": "no rules"} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		c.change = func(cfg *node.Config, deps *node.Deps) {
			secured(cfg, deps)
			cfg.Policy = path
		}
		if _, err := c.Open(c.within(time.Minute), 0); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v", text, err)
		}
	}
}

// TestTokensAreReplaced has a client with a token, which is replaced while the client goes on. No
// token is logged, known or not.
func TestTokensAreReplaced(t *testing.T) {
	t.Parallel()
	c := startPoliced(t)
	path := filepath.Join(t.TempDir(), "token")
	withToken := func(token string) string {
		if err := os.WriteFile(path, []byte(token+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		return fmt.Sprintf("%s\ntokens:\n  - identity: worker-1\n    sha256: %x\n", policy, sha256.Sum256([]byte(token)))
	}
	c.write(withToken("s3cret-1"))
	worker, err := nodetest.Dial(c.APIs, client.WithTLS(client.TLSFiles{CA: filepath.Join(c.authority.dir, certs.CAFile)}), client.WithTokenFile(path))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = worker.Close() }()
	renew := lease.RenewRequest{Key: "orders/7", Owner: "worker-1", Epoch: 1, TTL: time.Minute}
	c.eventually("the token is known", func(ctx context.Context) bool {
		_, err := worker.Acquire(ctx, lease.AcquireRequest{Key: "orders/7", Owner: "worker-1", TTL: time.Minute, RequestID: "r"})
		return err == nil
	})
	second := withToken("s3cret-2")
	parsed, err := access.Parse([]byte(second))
	if err != nil {
		t.Fatal(err)
	}
	c.write(second)
	c.eventually("all nodes have the new policy", func(context.Context) bool {
		_, err := worker.Renew(c.within(time.Minute), renew)
		if err != nil && lease.CodeOf(err) != lease.CodeUnauthenticated { // a node may not know the new one yet
			t.Errorf("a renewal: %v", err)
		}
		return !slices.ContainsFunc(c.policies(), func(hash string) bool { return hash != parsed.Hash() })
	})
	if _, err := worker.Renew(c.within(time.Minute), renew); err != nil {
		t.Errorf("with the new token: %v", err)
	}
	for token, want := range map[string]lease.Code{"s3cret-1": lease.CodeUnauthenticated, "s3cret-2": lease.CodeForbidden} {
		c.options = []client.Option{client.WithTLS(client.TLSFiles{CA: filepath.Join(c.authority.dir, certs.CAFile)}), client.WithToken(token)}
		if err := calls()["list all"](c.within(time.Minute), c.dial()); lease.CodeOf(err) != want {
			t.Errorf("with the token %s: %v", token, err)
		}
	}
	if log := c.log.String(); strings.Contains(log, "s3cret") || !strings.Contains(log, "access denied") {
		t.Errorf("the log has a token, or no rejection:\n%s", log)
	}
	if _, err := nodetest.Dial(c.APIs, client.WithTokenFile(path)); lease.CodeOf(err) != lease.CodeInvalid {
		t.Errorf("a token without TLS: %v", err)
	}
}
