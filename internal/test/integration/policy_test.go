package integration_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// A policy grants permissions to identities, which come from a client's certificate or token. c.as(identity, i) is a
// gRPC client of node i, and c.httpStore(identity, i) an HTTP client. calls() and webCalls() list a named request of
// each kind. c.within(d) is a context with a timeout.

// policy is the initial policy of a policyCluster. "client" is the identity of c.dial().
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

// policyCluster is a cluster with TLS and an access policy.
type policyCluster struct {
	*cluster
	authority authority
	path      string
	log       logtest.Buffer // of all nodes, at all levels
}

func startPolicyCluster(t *testing.T) *policyCluster {
	t.Helper()
	c := newPolicyCluster(t, 3)
	c.startAll()
	return c
}

// newPolicyCluster returns a cluster whose nodes have not started.
func newPolicyCluster(t *testing.T, nodes int) *policyCluster {
	t.Helper()
	a := newAuthority(t)
	c := &policyCluster{
		cluster:   secureCluster(t, a, nodes),
		authority: a,
		path:      filepath.Join(t.TempDir(), "policy.yaml"),
	}
	c.write(policy)
	secured := c.configure
	c.configure = func(cfg *node.Config, deps *node.Deps) {
		secured(cfg, deps)
		cfg.Policy = c.path
		deps.Logger = hclog.New(&hclog.LoggerOptions{Output: &c.log, Level: hclog.Trace})
	}
	return c
}

// write replaces the policy file. The nodes share that file, and each reloads it in its own time.
func (c *policyCluster) write(text string) {
	c.t.Helper()
	write(c.t, c.path, []byte(text))
}

// as returns a client that is pinned to node i and authenticates as identity.
func (c *policyCluster) as(identity string, i int) *client.Client {
	c.t.Helper()
	return c.with(c.authority.files(identity), i)
}

// with returns a client that is pinned to node i and uses the given certificate.
func (c *policyCluster) with(files tlsfiles.Files, i int) *client.Client {
	c.t.Helper()
	dialed, err := c.Dial(
		[]string{c.APIs[i]},
		client.WithFixedEndpoints(),
		client.WithTLS(client.TLSFiles(files)),
	)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = dialed.Close() })
	return dialed
}

// Without a certificate or a valid token, only the OpenAPI document is accessible.
func TestHTTPRequiresAuthentication(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startPolicyCluster(t)
		anonymous := c.httpStore("", 0)
		if code, text := (webCall{path: "/openapi.json"}).send(c, anonymous); code != http.StatusOK {
			t.Errorf("GET /openapi.json = %d, %s, want 200", code, text)
		}
		for _, r := range webCalls() {
			if code, text := r.send(c, anonymous); code != http.StatusUnauthorized {
				t.Errorf("%s = %d, %s, want 401", r.name, code, text)
			}
		}
		emptyPing, err := anonymous.client.Post(anonymous.base+"/v1/ping", "", nil)
		require.NoError(t, err)
		_ = emptyPing.Body.Close()
		assert.Equal(t, http.StatusUnauthorized, emptyPing.StatusCode, "a ping without a body")

		// A token that the policy lists gives access.
		c.write(fmt.Sprintf("%s\ntokens:\n  - identity: reader\n    sha256: %x\n", policy, sha256.Sum256([]byte("secret"))))
		c.eventually("the token is known", func(ctx context.Context) bool {
			request, err := http.NewRequestWithContext(ctx, http.MethodGet, anonymous.base+"/v1/leases", nil)
			require.NoError(t, err)
			request.Header.Set("Authorization", "Bearer secret")
			result, err := anonymous.client.Do(request)
			require.NoError(t, err)
			_ = result.Body.Close()
			return result.StatusCode == http.StatusOK && result.ProtoMajor == 2
		})

		// Without a policy, a certificate is still required.
		c.Stop(0)
		withPolicy := c.configure
		c.configure = func(cfg *node.Config, deps *node.Deps) {
			withPolicy(cfg, deps)
			cfg.Policy = ""
		}
		c.Start(0)
		if code, text := (webCall{path: "/v1/status"}).send(c, anonymous); code != http.StatusUnauthorized {
			t.Errorf("anonymous request without a policy = %d, %s, want 401", code, text)
		}
		if code, text := (webCall{path: "/v1/status"}).send(c, c.httpStore("reader", 0)); code != http.StatusOK {
			t.Errorf("authenticated request without a policy = %d, %s, want 200", code, text)
		}
	})
}

// Every identity sends every request to the leader and to a follower, over gRPC and HTTP.
func TestPolicyIsEnforcedForEveryRequest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startPolicyCluster(t)
		leader := c.leader()
		// For each identity, the names of the calls that the policy allows. All others must be forbidden.
		allowed := map[string][]string{
			"worker-1": {
				"acquire", "wait", "renew", "renew a batch", "release", "release a batch", "get", "list", "history",
				"history of a prefix", "waiters", "watch", "status", "settings", "ping",
			},
			"reader": {
				"get", "get stale elsewhere", "list", "list all", "history", "history of a prefix",
				"history of all", "waiters", "watch", "watch all", "status", "settings", "ping",
			},
			"operator": {"change settings", "change members", "backup", "restore", "status", "settings", "ping"},
			"evictor":  {"evict", "retire", "status", "settings", "ping"},
			"eraser":   {"forget", "status", "settings", "ping"},
			"nobody":   {},
		}
		for identity, permitted := range allowed {
			for _, i := range []int{leader, (leader + 1) % 3} {
				if testing.Short() && i == leader && identity != "worker-1" {
					continue // all nodes have the same policy
				}
				c.checkGRPCPermissions(identity, i, permitted)
				c.checkHTTPPermissions(identity, i, permitted)
			}
		}
		c.checkEvictorIdentity(leader)

		// Each item of a batch is checked on its own. Only the second has a permitted key and owner.
		// It gets past the policy, and is "lost" because there is no lease with epoch 9.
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
			t.Errorf("BatchRenew() = %v, %v, want forbidden, lost, forbidden", codes, err)
		}
	})
}

// checkGRPCPermissions makes each of [calls] at node i. Exactly the permitted ones must get past the policy.
func (c *policyCluster) checkGRPCPermissions(identity string, i int, permitted []string) {
	c.t.Helper()
	store := c.as(identity, i)
	for _, name := range slices.Sorted(maps.Keys(calls())) {
		err := calls()[name](c.within(time.Minute), store)
		what := fmt.Sprintf("%s, %s at %s: %v", identity, name, c.Peers[i].ID, err)
		assert.NotEqual(c.t, lease.CodeUnavailable, lease.CodeOf(err), what)
		allowed := lease.CodeOf(err) != lease.CodeForbidden
		assert.Equal(c.t, slices.Contains(permitted, name), allowed, "allowed: %s", what)
	}
}

// checkHTTPPermissions is checkGRPCPermissions for [webCalls].
func (c *policyCluster) checkHTTPPermissions(identity string, i int, permitted []string) {
	c.t.Helper()
	web := c.httpStore(identity, i)
	for _, r := range webCalls() {
		code, body := r.send(c, web)
		what := fmt.Sprintf("%s, %s by HTTP at %s: %d, %s", identity, r.name, c.Peers[i].ID, code, body)
		assert.NotEqual(c.t, http.StatusServiceUnavailable, code, what)
		assert.NotEqual(c.t, http.StatusUnauthorized, code, what)
		itemForbidden := strings.HasSuffix(r.path, "-batch") && strings.Contains(body, string(lease.CodeForbidden))
		allowed := code != http.StatusForbidden && !itemForbidden
		assert.Equal(c.t, slices.Contains(permitted, r.name), allowed, "allowed: %s", what)
	}
}

// checkEvictorIdentity checks that the history records the authenticated identity, not the claimed
// one.
func (c *policyCluster) checkEvictorIdentity(leader int) {
	c.t.Helper()
	admin := c.as("client", leader)
	result, err := admin.Acquire(c.within(time.Minute), lease.AcquireRequest{
		Key:   "orders/taken",
		Owner: "o",
		TTL:   time.Minute,
	})
	require.NoError(c.t, err)
	_, err = c.as("evictor", (leader+1)%3).Evict(c.within(time.Minute), lease.EvictRequest{
		Key:   "orders/taken",
		Epoch: result.Record.Epoch,
		Mode:  lease.EvictNow,
		By:    "somebody else",
	})
	require.NoError(c.t, err)
	page, err := admin.History(c.within(time.Minute), lease.HistoryRequest{Key: "orders/taken"})
	if err != nil || len(page.Entries) != 2 || page.Entries[1].By != "evictor" {
		c.t.Errorf("History() = %+v, %v, want an eviction by evictor", page.Entries, err)
	}
}

// worker-1 holds a key, watches it, and waits to acquire it again. A policy with a typo must change nothing. A policy
// without worker-1 must end the watch and the wait, and reject renewals, but leave the lease to expire.
func TestPolicyReloadRevokesPermissions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startPolicyCluster(t)
		worker := c.as("worker-1", (c.leader()+1)%3)
		held, err := worker.Acquire(c.within(time.Minute), lease.AcquireRequest{
			Key:   "orders/7",
			Owner: "worker-1",
			TTL:   time.Hour,
		})
		require.NoError(t, err)
		renew := lease.RenewRequest{Key: "orders/7", Owner: "worker-1", Epoch: held.Record.Epoch, TTL: time.Hour}

		// Start the watch and the wait.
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
			_, err := worker.Acquire(c.within(time.Minute), lease.AcquireRequest{
				Key:   "orders/7",
				Owner: "worker-1",
				TTL:   time.Minute,
				Wait:  time.Minute,
			})
			ended <- err
		}()

		// A policy with a typo is ignored.
		hash := c.policies()[0]
		c.write(strings.Replace(policy, "permissions: [hold, read]", "permissions: [hodl]", 1))
		c.eventually("all nodes log the invalid policy", func(context.Context) bool {
			return strings.Count(c.log.String(), "hodl") >= len(c.Peers)
		})
		if _, err := worker.Renew(c.within(time.Minute), renew); err != nil {
			t.Errorf("Renew() after an invalid policy: %v", err)
		}

		// worker-1 loses its permissions.
		c.write(strings.Replace(policy, "worker-1", "worker-9", 1))
		for range 2 {
			if err := <-ended; !permissionRevoked(err) {
				t.Errorf("the request ended with %v, want permission denied", err)
			}
		}
		c.eventually("all nodes have the new policy", func(context.Context) bool {
			all := c.policies()
			return all[0] != hash && all[0] == all[1] && all[1] == all[2]
		})
		if _, err := worker.Renew(c.within(time.Minute), renew); lease.CodeOf(err) != lease.CodeForbidden {
			t.Errorf("Renew() without permission = %v, want it denied", err)
		}
		_, err = c.dial().Acquire(c.within(time.Minute), lease.AcquireRequest{
			Key:   "orders/7",
			Owner: "other",
			TTL:   time.Minute,
		})
		if lease.CodeOf(err) != lease.CodeHeld {
			t.Errorf("Acquire() = %v, want the lease to outlive the permission", err)
		}
	})
}

// worker-1 is already in a key's queue when it loses its permission. When the key is released, it must not get it.
func TestRevokingPermissionEndsAWait(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startPolicyCluster(t)
		holder := c.dial()
		held, err := holder.Acquire(c.within(time.Minute), lease.AcquireRequest{
			Key:   "orders/7",
			Owner: "other",
			TTL:   time.Hour,
		})
		require.NoError(t, err)
		ended := make(chan error, 1)
		go func() {
			_, err := c.as("worker-1", (c.leader()+1)%3).Acquire(c.within(time.Minute), lease.AcquireRequest{
				Key:   "orders/7",
				Owner: "worker-1",
				TTL:   time.Hour,
				Wait:  time.Minute,
			})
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
		_, err = holder.Release(c.within(time.Minute), lease.ReleaseRequest{
			Key:   "orders/7",
			Owner: "other",
			Epoch: held.Record.Epoch,
		})
		require.NoError(t, err)
		if err := <-ended; !permissionRevoked(err) {
			t.Errorf("waiting Acquire() = %v, want permission denied", err)
		}
	})
}

// permissionRevoked reports whether a watch or a wait ended for lack of permission. If a waiting acquire was
// interrupted, its outcome is unknown, and the rejection appears only in the error's text.
func permissionRevoked(err error) bool {
	code := lease.CodeOf(err)
	if code == lease.CodeOutcomeUnknown {
		return strings.Contains(err.Error(), "does not have permission")
	}
	return code == lease.CodeForbidden
}

// policies returns the hash of each node's policy. It waits until all nodes report one.
func (c *policyCluster) policies() []string {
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

func TestPolicyErrorFailsStartup(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := secureCluster(t, newAuthority(t), 1)
		secured := c.configure
		path := filepath.Join(t.TempDir(), "policy.yaml")
		for text, want := range map[string]string{
			"rules:\n  - identities: [a]": "line 2: the rule has no permissions",
			"":                            "no rules",
		} {
			require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
			c.configure = func(cfg *node.Config, deps *node.Deps) {
				secured(cfg, deps)
				cfg.Policy = path
			}
			if _, err := c.Open(c.within(time.Minute), 0); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("Open() with policy %q = %v, want %q", text, err, want)
			}
		}
	})
}

// The token changes while the client runs. Neither valid nor invalid tokens are logged.
func TestTokenRotation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startPolicyCluster(t)
		path := filepath.Join(t.TempDir(), "token")
		// withToken writes the client's token file, and returns a policy that accepts only that token.
		withToken := func(token string) string {
			require.NoError(t, os.WriteFile(path, []byte(token+"\n"), 0o600))
			return fmt.Sprintf("%s\ntokens:\n  - identity: worker-1\n    sha256: %x\n",
				policy, sha256.Sum256([]byte(token)))
		}
		c.write(withToken("s3cret-1"))
		withoutCertificate := client.WithTLS(client.TLSFiles{CA: filepath.Join(c.authority.dir, certs.CAFile)})
		worker, err := c.Dial(c.APIs, withoutCertificate, client.WithTokenFile(path))
		require.NoError(t, err)
		defer func() { _ = worker.Close() }()
		renew := lease.RenewRequest{Key: "orders/7", Owner: "worker-1", Epoch: 1, TTL: time.Minute}
		c.eventually("the token is known", func(ctx context.Context) bool {
			_, err := worker.Acquire(ctx, lease.AcquireRequest{
				Key:       "orders/7",
				Owner:     "worker-1",
				TTL:       time.Minute,
				RequestID: "r",
			})
			return err == nil
		})

		// Replace the token in both the file and the policy, while the client keeps renewing.
		second := withToken("s3cret-2")
		parsed, err := access.Parse([]byte(second))
		require.NoError(t, err)
		c.write(second)
		c.eventually("all nodes have the new policy", func(context.Context) bool {
			_, err := worker.Renew(c.within(time.Minute), renew)
			// The nodes reload at different times, so the renewal can reach one that does not know the new token yet.
			// If an earlier attempt was cut off, that rejection appears only in the error's text.
			if err != nil && !strings.Contains(err.Error(), lease.ErrUnauthenticated.Error()) {
				t.Errorf("Renew() during rotation = %v, want nil or a rejected token", err)
			}
			return !slices.ContainsFunc(c.policies(), func(hash string) bool { return hash != parsed.Hash() })
		})
		if _, err := worker.Renew(c.within(time.Minute), renew); err != nil {
			t.Errorf("Renew() with the new token = %v, want nil", err)
		}

		// The old token is unknown now. The new one identifies worker-1, which may not list all keys.
		for token, want := range map[string]lease.Code{
			"s3cret-1": lease.CodeUnauthenticated,
			"s3cret-2": lease.CodeForbidden,
		} {
			c.options = []client.Option{withoutCertificate, client.WithToken(token)}
			if err := calls()["list all"](c.within(time.Minute), c.dial()); lease.CodeOf(err) != want {
				t.Errorf("List() with token %s = %v, want %v", token, err, want)
			}
		}
		if log := c.log.String(); strings.Contains(log, "s3cret") || !strings.Contains(log, "access denied") {
			t.Errorf("the log has a token, or no rejection:\n%s", log)
		}
		if _, err := c.Dial(c.APIs, client.WithTokenFile(path)); lease.CodeOf(err) != lease.CodeInvalid {
			t.Errorf("Dial() with a token but no TLS = %v, want it rejected", err)
		}
	})
}
