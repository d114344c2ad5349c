package integration_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

// installTokens waits until all nodes have a policy with these tokens, and the identities that they map to. The
// identities "app" and "app-2" have permissions, and "retired" has none.
func (c *policyCluster) installTokens(identities map[string]string) {
	text := policy + "  - {identities: [app, app-2], permissions: [hold, read], keys: ['orders/*']}\ntokens:\n"
	for token, identity := range identities {
		text += fmt.Sprintf("  - {identity: %s, sha256: %x}\n", identity, sha256.Sum256([]byte(token)))
	}
	parsed, err := access.Parse([]byte(text))
	require.NoError(c.t, err)
	c.write(text)
	c.eventually("all nodes have the new policy", func(context.Context) bool {
		return !slices.ContainsFunc(c.policies(), func(hash string) bool { return hash != parsed.Hash() })
	})
}

// A watch and a wait send their token only as they begin. Each node has one of both, on a client that has also
// opened a call stream.
func TestLongCallsOutlastTheirToken(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		file  string            // the client's token before the last step
		final map[string]string // the policy's tokens after it
		want  lease.Code
	}{
		"rotated":               {"new", map[string]string{"new": "app"}, ""},
		"rotated to a new name": {"new", map[string]string{"old": "retired", "new": "app-2"}, ""},
		"revoked":               {"old", map[string]string{"new": "app"}, lease.CodeUnauthenticated},
		"without permissions":   {"old", map[string]string{"old": "retired"}, lease.CodeForbidden},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := startPolicyCluster(t)
				path := filepath.Join(t.TempDir(), "token")
				write(t, path, []byte("old\n"))
				c.installTokens(map[string]string{"old": "app"})

				var calls sync.WaitGroup
				watches, waits := make([]error, len(c.APIs)), make([]error, len(c.APIs))
				var releases []lease.ReleaseRequest
				admin := c.dial()
				for i, api := range c.APIs {
					key := fmt.Sprint("orders/", i)
					held, err := admin.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: key, Owner: "other", TTL: time.Hour})
					require.NoError(t, err)
					releases = append(releases, lease.ReleaseRequest{Key: key, Owner: "other", Epoch: held.Record.Epoch})

					app, err := c.Dial([]string{api}, client.WithFixedEndpoints(), client.WithTokenFile(path),
						client.WithTLS(client.TLSFiles{CA: filepath.Join(c.authority.dir, certs.CAFile)}))
					require.NoError(t, err)
					defer app.Close()
					_, err = app.Get(c.within(time.Minute), lease.GetRequest{Key: key})
					require.NoError(t, err)
					h, err := holder.New(app, holder.Config{Owner: "standby"})
					require.NoError(t, err)
					defer h.Close()
					ctx := c.within(10 * time.Minute)
					calls.Go(func() { watches[i] = watchUntilOwnedBy(ctx, app, key, "standby") })
					calls.Go(func() { _, waits[i] = h.Await(ctx, key) })
				}

				c.installTokens(map[string]string{"old": "app", "new": "app"})
				write(t, path, []byte(test.file+"\n"))
				c.installTokens(test.final)
				time.Sleep(time.Minute) // longer than a node keeps the connection of a stale call stream
				for _, release := range releases {
					_, err := admin.Release(c.within(time.Minute), release)
					require.NoError(t, err)
				}
				began := time.Now()
				calls.Wait()
				require.Less(t, time.Since(began), 10*time.Second)

				for i := range c.APIs {
					if test.want == "" {
						require.NoError(t, watches[i], "watch at node %d", i)
						require.NoError(t, waits[i], "wait at node %d", i)
						continue
					}
					require.Equal(t, test.want, lease.CodeOf(watches[i]), "watch at node %d: %v", i, watches[i])
					// A follower cannot tell whether the leader has just granted the key.
					require.Contains(t, []lease.Code{test.want, lease.CodeOutcomeUnknown}, lease.CodeOf(waits[i]), waits[i])
					require.Regexp(t, "unauthenticated|does not have permission", waits[i].Error())
				}
			})
		})
	}
}
