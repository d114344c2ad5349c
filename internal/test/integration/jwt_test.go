package integration_test

import (
	"context"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/test/issuertest"
	"github.com/leasenode/leasenode/lease"
)

// These tests authenticate clients with JWTs from a fake issuer. They use these helpers from other files:
//
//	policy                       the rules for the identities of certificates, such as "client"
//	c.write(text)                replaces the policy file, which the nodes then reload
//	c.policies()                 the hash of each node's policy
//	calls()                      sample requests of worker-1, by name
//	issuer.Token(identity, d)    a token that expires after d
//	issuer.Project(identity, d)  the path of a token file that is rotated, as Kubernetes does

// jwtPolicy adds the rules for the subjects of tokens.
const jwtPolicy = policy + `  - {identities: ["ci:client"], permissions: [hold, read], keys: ["*"]}
  - {identities: ["ci:worker-1"], permissions: [hold, read], keys: ["orders/*"]}
`

// newWithIssuer returns a stopped cluster that trusts a new issuer. The test fails if a node logs a JWT, which
// is recognized by "eyJ", the start of its encoded header.
func newWithIssuer(t *testing.T, nodes int) (*policyCluster, *issuertest.Issuer) {
	t.Helper()
	c := newPolicyCluster(t, nodes)
	issuer := issuertest.StartOn(t, c.Network().Listen)
	c.write(jwtPolicy + issuer.Policy)
	t.Cleanup(func() {
		if log := c.log.String(); strings.Contains(log, "eyJ") || strings.Contains(log, issuertest.DiscoveryToken) {
			t.Errorf("the log has a token:\n%s", log)
		}
	})
	return c, issuer
}

func (c *policyCluster) withToken(token client.Option) *client.Client {
	c.t.Helper()
	dialed, err := c.Dial(c.APIs, client.WithTLS(client.TLSFiles{CA: filepath.Join(c.authority.dir, certs.CAFile)}), token)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = dialed.Close() })
	return dialed
}

// statusWithToken returns the HTTP status of a GET.
func (c *policyCluster) statusWithToken(url, token string) int {
	c.t.Helper()
	request, err := http.NewRequestWithContext(c.within(time.Minute), http.MethodGet, "https://"+url, nil)
	require.NoError(c.t, err)
	request.Header.Set("Authorization", "Bearer "+token)
	response, err := c.httpStore("", 0).client.Do(request)
	require.NoError(c.t, err)
	defer response.Body.Close()
	return response.StatusCode
}

// The issuer stops responding after the node has fetched its signing keys. The node must still tell a valid token from
// a forbidden and an expired one, even after a reload of the policy and after a restart.
func TestJWTAuthenticatesDuringIssuerOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, issuer := newWithIssuer(t, 1)
		c.startAll()
		check := func(when string) {
			for token, want := range map[string]struct {
				code   lease.Code
				status int
			}{
				issuer.Token("ci:worker-1", time.Hour):    {"", http.StatusOK},
				issuer.Token("worker-1", time.Hour):       {lease.CodeUnauthenticated, http.StatusUnauthorized}, // a certificate's name
				issuer.Token("ci:nobody", time.Hour):      {lease.CodeForbidden, http.StatusForbidden},
				issuer.Token("ci:worker-1", -time.Second): {lease.CodeUnauthenticated, http.StatusUnauthorized},
			} {
				worker := c.withToken(client.WithToken(token))
				for _, name := range []string{"list", "get", "watch"} {
					if err := calls()[name](c.within(time.Minute), worker); lease.CodeOf(err) != want.code {
						t.Errorf("%s, %s: got %v, want %q", when, name, err, want.code)
					}
				}
				if got := c.statusWithToken(c.APIs[0]+"/v1/leases?prefix=orders/", token); got != want.status {
					t.Errorf("%s: got HTTP %d, want %d", when, got, want.status)
				}
			}
		}
		check("at first")
		issuer.Hangs.Store(true)
		before := c.policies()[0]
		c.write(jwtPolicy + issuer.Policy + "# changed\n")
		c.eventually("the policy is reloaded", func(context.Context) bool { return c.policies()[0] != before })
		check("after a reload")
		c.Stop(0)
		c.Start(0)
		check("after a restart")
	})
}

func TestJWTIsUnavailableUntilTheNodeHasKeys(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, issuer := newWithIssuer(t, 1)
		issuer.Fails.Store(true)
		c.startAll()
		c.eventually("the failure is logged", func(context.Context) bool { return strings.Contains(c.log.String(), "HTTP status 403") })
		if got := c.statusWithToken(c.APIs[0]+"/v1/status", issuer.Token("ci:worker-1", time.Hour)); got != http.StatusServiceUnavailable {
			t.Errorf("GET /v1/status = %d, want 503", got)
		}
	})
}

// TestJWTExpiryStopsOnlyClientsThatDoNotRotate runs two clients for four token lifetimes. One
// reloads a rotating token file, and must see no error. The other keeps its first token, and must
// be rejected even on streams that are already open.
func TestJWTExpiryStopsOnlyClientsThatDoNotRotate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const lifetime = 4 * time.Second
		c, issuer := newWithIssuer(t, 3)
		c.startAll()
		worker := c.withToken(client.WithTokenFile(issuer.Project("ci:client", lifetime)))
		// The lease outlasts a stall of 8 s, but not the test, if renewals end with the first token.
		config := holder.Config{Owner: "a", TTL: 3 * lifetime, RenewInterval: time.Second, Clock: c.clock}
		config.OnChange = func(change holder.Change) {
			if change.State == holder.StateFenced || change.State == holder.StateLost {
				t.Errorf("the holder has stopped: %+v", change)
			}
		}
		h, err := holder.New(worker, config)
		require.NoError(t, err)
		defer h.Close()
		ctx := c.within(time.Minute)
		held, err := h.Acquire(ctx, "k")
		require.NoError(t, err)

		var running sync.WaitGroup
		defer running.Wait()
		end := time.Now().Add(4 * lifetime)
		stale := c.withToken(client.WithToken(issuer.Token("ci:client", lifetime)))
		running.Go(func() {
			err := watchUntilOwnedBy(ctx, stale, "k", "b")
			assert.Equal(t, lease.CodeUnauthenticated, lease.CodeOf(err), "watch with one token: %v", err)
		})
		running.Go(func() {
			err := acquireNewKeysUntil(ctx, stale, "stale/", end)
			assert.Equal(t, lease.CodeUnauthenticated, lease.CodeOf(err), "call stream with one token: %v", err)
		})

		// This watch and this wait stay open until the release at the end hands the key to "b".
		running.Go(func() {
			assert.NoError(t, watchUntilOwnedBy(ctx, worker, "k", "b"), "watch with rotating tokens")
		})
		running.Go(func() {
			_, err := worker.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "b", TTL: time.Minute, Wait: time.Minute})
			assert.NoError(t, err, "wait with rotating tokens")
		})
		assert.NoError(t, acquireNewKeysUntil(ctx, worker, "rotated/", end), "call stream with rotating tokens")
		assert.NoError(t, held.Release(ctx))
	})
}

// watchUntilOwnedBy watches key until an event shows owner, or the watch fails.
func watchUntilOwnedBy(ctx context.Context, c *client.Client, key, owner string) error {
	for update, err := range c.Watch(ctx, lease.WatchRequest{Key: key}) {
		for _, event := range update.Events {
			if event.Record.Owner == owner {
				return nil
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// acquireNewKeysUntil acquires a key every 200 ms, until end or the first error.
func acquireNewKeysUntil(ctx context.Context, c *client.Client, prefix string, end time.Time) error {
	tick := time.Tick(200 * time.Millisecond)
	for i := 0; ; i++ {
		if now := <-tick; !now.Before(end) {
			return nil
		}
		_, err := c.Acquire(ctx, lease.AcquireRequest{Key: fmt.Sprint(prefix, i), Owner: "a", TTL: time.Minute})
		if err != nil {
			return err
		}
	}
}
