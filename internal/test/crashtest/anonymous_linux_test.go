package crashtest_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/issuertest"
	"github.com/leasenode/leasenode/lease"
)

// TestFloodWithoutCredentialsFencesNobody attacks all ports of three nodes with the default limits, while
// holders with the default TTL renew and new clients connect.
func TestFloodWithoutCredentialsFencesNobody(t *testing.T) {
	if *floodTime == 0 {
		t.Skip("a flood starves other tests: make test-flood runs it alone")
	}
	for _, spec := range []floodSpec{
		{Kind: "mixed", Addresses: 1}, // many different attacks at once
		{Kind: "mixed", Addresses: 200},
		{Kind: "chains", Addresses: 200}, // TLS handshakes that present a certificate chain
		{Kind: "churn", Addresses: 200},  // connections that hang up
	} {
		t.Run(fmt.Sprintf("anonymous-%s-%d", spec.Kind, spec.Addresses), func(t *testing.T) { testAnonymousFlood(t, spec) })
	}
}

// testAnonymousFlood floods a cluster from clients without valid credentials, while five legitimate
// clients connect at even intervals. No holder may be fenced.
func testAnonymousFlood(t *testing.T, spec floodSpec) {
	issuer := issuertest.Start(t)
	keys := filepath.Join(t.TempDir(), "jwks.json")
	require.NoError(t, os.WriteFile(keys, issuer.JWKS(), 0o600))
	claims := issuer.Claims("client", time.Hour)
	policy := fmt.Sprintf("%sissuers: [{issuer: %q, audience: %q, jwks_file: %q}]", floodPolicy, claims.Issuer, claims.Audience[0], keys)
	token := issuer.Token("client", time.Hour)
	spec.ForgedToken = token[:len(token)-8] + "AAAAAAAA" // only the signature check fails
	c := startSharedCluster(t, flood{callsMiB: 1024, ttl: holder.DefaultTTL}, policy)
	holders := c.holdLeases()
	probe := c.latencyProbe()
	if *baselineTime > 0 {
		t.Logf("without the flood: %s", probe(*baselineTime))
	}

	cpuBefore := c.cpuTime()
	stop := c.startFlood(spec)
	var clients sync.WaitGroup
	waits := make([]time.Duration, 5)
	for i := range waits {
		clients.Go(func() {
			time.Sleep(*floodTime * time.Duration(i+1) / time.Duration(len(waits)+1))
			waits[i] = timeFirstRequest(t, c.Dial())
		})
	}
	t.Logf("with the flood: %s", probe(*floodTime))
	t.Logf("the nodes used %v of CPU time together, and the first has %d MiB", c.cpuTime()-cpuBefore, anonRSSKiB(t, c.Run(0).PID())>>10)
	clients.Wait()
	results := stop()
	t.Logf("new clients took %v; the flooder's results: %v", waits, results)

	assert.NotEmpty(t, results, "the flood did not reach the nodes")
	for _, h := range holders {
		s := h.Stats()
		require.Zero(t, s.Fenced+s.Lost, "a holder was fenced: %+v", s)
	}
}

// timeFirstRequest allows for many attempts, because a node cannot tell a new client from the flood at its address.
func timeFirstRequest(t *testing.T, store lease.Store) time.Duration {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	began := time.Now()
	_, err := store.Get(ctx, lease.GetRequest{Key: "victim/0"})
	assert.NoError(t, err, "the first request of a new client")
	return time.Since(began).Round(time.Millisecond)
}

// cpuTime returns what all nodes have used.
func (c sharedCluster) cpuTime() (total time.Duration) {
	const tick = 10 * time.Millisecond // USER_HZ
	for i := range c.Nodes {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", c.Run(i).PID()))
		require.NoError(c.T, err)
		for _, field := range strings.Fields(string(stat))[13:15] { // utime and stime
			ticks, err := strconv.Atoi(field)
			require.NoError(c.T, err)
			total += time.Duration(ticks) * tick
		}
	}
	return total
}
