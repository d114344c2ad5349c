package client

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"

	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
)

// addressRecorder poses as a gRPC connection. It reports the first address of each update from its resolver.
type addressRecorder struct {
	resolver.ClientConn
	addrs chan string
}

func (r addressRecorder) UpdateState(state resolver.State) error {
	r.addrs <- state.Addresses[0].Addr
	return nil
}

// Two connections are opened in turn, and DNS is slow to respond for each. A connection must first get the cached
// address, and then the fresh one. The fresh address of the first is the cached address of the second.
func TestNewConnectionUsesLastAddressUntilDNSResponds(t *testing.T) {
	c, err := newConns([]string{"127.0.0.1:1"}, nil)
	require.NoError(t, err)
	defer c.close()
	c.background.Wait() // for the initial lookup, which fills the cache
	for _, step := range []struct{ cached, fresh string }{
		{cached: "127.0.0.1:1", fresh: "10.0.0.2:1"},
		{cached: "10.0.0.2:1", fresh: "10.0.0.3:1"},
	} {
		dns := manual.NewBuilderWithScheme("dns") // responds only when the test calls UpdateState
		conn := addressRecorder{addrs: make(chan string, 2)}
		c.dialer.names.Builder = dns
		r, err := c.dialer.names.Build(resolver.Target{URL: url.URL{Path: "/127.0.0.1:1"}}, conn, resolver.BuildOptions{})
		require.NoError(t, err)
		cached := <-conn.addrs
		dns.UpdateState(resolver.State{Addresses: []resolver.Address{{Addr: step.fresh}}})
		if fresh := <-conn.addrs; cached != step.cached || fresh != step.fresh {
			t.Errorf("resolve: got %s, then %s, want %+v", cached, fresh, step)
		}
		r.Close()
	}
}

func TestConnectionErrorNamesProxyWithoutPassword(t *testing.T) {
	c := &conns{dialer: dialer{proxy: http.ProxyURL(&url.URL{Host: "squid:3128", User: url.UserPassword("user", "secret")})}}
	r := rpc[any]{operation: operationOf(lease.OpAcquire, "k")}
	got := r.explain(c, "n1:7201", errors.New("403 Forbidden")).Error()
	if !strings.Contains(got, "squid:3128") || !strings.Contains(got, "NO_PROXY") || strings.Contains(got, "secret") {
		t.Errorf("explain = %q, want the proxy and NO_PROXY, and no password", got)
	}
}

// A command closes its client before it exits, so it would be as slow as the lookup of an endpoint that it did not need.
func TestCloseDoesNotWaitForSilentDNS(t *testing.T) {
	silence := make(chan struct{})
	defer close(silence)
	dns := manual.NewBuilderWithScheme("dns")
	dns.CloseCallback = func() { <-silence }
	names := &nameCache{Builder: dns, system: &net.Resolver{
		PreferGo: true,
		Dial: func(context.Context, string, string) (net.Conn, error) {
			<-silence
			return nil, net.ErrClosed
		},
	}}
	r, err := names.Build(resolver.Target{}, addressRecorder{}, resolver.BuildOptions{})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	for what, call := range map[string]func(){
		"the lookup returns": func() { names.refresh(ctx, "silent.example:1") },
		"Close returns":      r.Close,
	} {
		var returned atomic.Bool
		go func() {
			call()
			returned.Store(true)
		}()
		polltest.Eventually(t, polltest.Limit(), what, returned.Load)
	}
}
