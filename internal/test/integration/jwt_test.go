package integration_test

import (
	"context"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/test/issuertest"
	"github.com/leasenode/leasenode/internal/test/nodetest"
	"github.com/leasenode/leasenode/lease"
)

// startWithIssuer starts a cluster that trusts issuer. The test fails if a node logs a JWT, which
// is recognized by "eyJ", the start of its encoded header.
func startWithIssuer(t *testing.T, issuer *issuertest.Issuer, nodes int) *policyCluster {
	t.Helper()
	c := newPolicyCluster(t, nodes)
	c.write(policy + issuer.Policy)
	c.startAll()
	c.leader()
	t.Cleanup(func() {
		if log := c.log.String(); strings.Contains(log, "eyJ") || strings.Contains(log, issuertest.DiscoveryToken) {
			t.Errorf("the log has a token:\n%s", log)
		}
	})
	return c
}

func (c *policyCluster) withToken(token client.Option) *client.Client {
	c.t.Helper()
	dialed, err := nodetest.Dial(c.APIs, client.WithTLS(client.TLSFiles{CA: filepath.Join(c.authority.dir, certs.CAFile)}), token)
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

func TestJWTAuthenticatesDuringIssuerOutage(t *testing.T) {
	t.Parallel()
	issuer := issuertest.Start(t)
	c := startWithIssuer(t, issuer, 1)
	check := func(when string) {
		for token, want := range map[string]struct {
			code   lease.Code
			status int
		}{
			issuer.Token("worker-1", time.Hour):    {"", http.StatusOK},
			issuer.Token("nobody", time.Hour):      {lease.CodeForbidden, http.StatusForbidden},
			issuer.Token("worker-1", -time.Second): {lease.CodeUnauthenticated, http.StatusUnauthorized},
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
	c.write(policy + issuer.Policy + "# changed\n")
	c.eventually("the policy is reloaded", func(context.Context) bool { return c.policies()[0] != before })
	check("after a reload")
	c.Stop(0)
	c.Start(0)
	check("after a restart")
}

func TestJWTIsUnavailableUntilTheNodeHasKeys(t *testing.T) {
	t.Parallel()
	issuer := issuertest.Start(t)
	issuer.Fails.Store(true)
	c := startWithIssuer(t, issuer, 1)
	c.eventually("the failure is logged", func(context.Context) bool { return strings.Contains(c.log.String(), "HTTP status 403") })
	if got := c.statusWithToken(c.APIs[0]+"/v1/status", issuer.Token("worker-1", time.Hour)); got != http.StatusServiceUnavailable {
		t.Errorf("GET /v1/status = %d, want 503", got)
	}
}

// TestJWTExpiryStopsOnlyClientsThatDoNotRotate runs two clients for four token lifetimes. One
// reloads a rotating token file, and must see no error. The other keeps its first token, and must
// be rejected even on streams that are already open.
func TestJWTExpiryStopsOnlyClientsThatDoNotRotate(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for several tokens to expire")
	}
	t.Parallel()
	const lifetime = 4 * time.Second
	issuer := issuertest.Start(t)
	c := startWithIssuer(t, issuer, 3)
	worker := c.withToken(client.WithTokenFile(issuer.Project("client", lifetime)))
	h, err := holder.New(worker, holder.Config{Owner: "a", TTL: 2 * lifetime, OnChange: func(change holder.Change) {
		if change.State == holder.StateFenced || change.State == holder.StateLost {
			t.Errorf("the holder has stopped: %+v", change)
		}
	}})
	require.NoError(t, err)
	defer h.Close()
	ctx := c.within(time.Minute)
	held, err := h.Acquire(ctx, "k")
	require.NoError(t, err)
	watchHandoff := func(s *client.Client) error {
		for update, err := range s.Watch(ctx, lease.WatchRequest{Key: "k"}) {
			for _, event := range update.Events {
				if event.Record.Owner == "b" {
					return nil
				}
			}
			if err != nil {
				return err
			}
		}
		return nil
	}
	var running sync.WaitGroup
	defer running.Wait()
	expect := func(name string, want lease.Code, run func() error) {
		running.Go(func() {
			if err := run(); lease.CodeOf(err) != want || want == "" && err != nil {
				t.Errorf("%s: got %v, want %q", name, err, want)
			}
		})
	}
	end := time.Now().Add(4 * lifetime)
	keepCalling := func(s *client.Client, prefix string) (err error) {
		for i, tick := 0, time.Tick(20*time.Millisecond); err == nil && (<-tick).Before(end); i++ {
			_, err = s.Acquire(ctx, lease.AcquireRequest{Key: fmt.Sprint(prefix, i), Owner: "a", TTL: time.Minute})
		}
		return err
	}
	stale := c.withToken(client.WithToken(issuer.Token("client", lifetime)))
	expect("watch with one token", lease.CodeUnauthenticated, func() error { return watchHandoff(stale) })
	expect("call stream with one token", lease.CodeUnauthenticated, func() error { return keepCalling(stale, "stale/") })
	expect("watch", "", func() error { return watchHandoff(worker) })
	expect("wait", "", func() error {
		_, err := worker.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "b", TTL: time.Minute, Wait: time.Minute})
		return err
	})
	if err := keepCalling(worker, "rotated/"); err != nil {
		t.Errorf("Acquire() with rotating tokens = %v, want nil", err)
	}
	assert.NoError(t, held.Release(ctx))
}
