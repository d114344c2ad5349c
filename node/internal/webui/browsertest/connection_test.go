package browsertest

import (
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/leasenode/leasenode/lease"
)

// isFresh is a JavaScript condition: the page shows no warning that its data is stale.
const isFresh = "!document.querySelector('#freshness.stale') && document.querySelector('#trouble').innerText === ''"

// proxyTo returns the address of a proxy to node. It fully buffers responses that start while buffers
// is set.
func proxyTo(t *testing.T, node string, buffers *atomic.Bool) string {
	t.Helper()
	target, err := url.Parse(node)
	if err != nil {
		t.Fatal(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.ErrorLog = log.New(io.Discard, "", 0) // the page cancels requests
	proxy.ModifyResponse = func(r *http.Response) (err error) {
		if buffers.Load() {
			_, err = httputil.DumpResponse(r, true)
		}
		return err
	}
	server := httptest.NewServer(proxy)
	t.Cleanup(server.Close)
	return server.URL
}

// The page must not present stale data as current. The test simulates a suspend of an hour by moving the browser's wall
// clock. The page then reconnects, through a proxy that now buffers the stream of updates. It must show both the age of
// its data and the likely cause, and recover when the proxy stops buffering.
func TestPageDetectsSuspendAndBufferingProxy(t *testing.T) {
	c := start(t)
	held := c.acquire(lease.AcquireRequest{Key: "orders/7", Owner: "worker-1", TTL: time.Hour})
	var buffers atomic.Bool
	p := open(t, proxyTo(t, c.urls[0], &buffers), desktop())
	p.awaitText(".by-key", "worker-1")
	p.await("it is fresh", isFresh)

	buffers.Store(true)
	// Run a script in the page, which adds an hour to Date.now.
	read[string](p, "{ const now = Date.now; Date.now = () => now() + 3600_000; } ''")
	c.release(held)
	c.acquire(lease.AcquireRequest{Key: "orders/7", Owner: "worker-2", TTL: time.Hour})
	p.awaitText("#trouble", "a proxy buffers")
	p.awaitText("#trouble", "This data is 1 h")

	buffers.Store(false)
	p.awaitText(".by-key", "worker-2")
	p.await("it is fresh again", isFresh)
}

// The page is reloaded while the cluster has no quorum. It must say so, and show its data when a leader is back.
func TestPageReloadsWithoutLeader(t *testing.T) {
	c := start(t)
	c.acquire(lease.AcquireRequest{Key: "orders/7", Owner: "worker-1", TTL: time.Hour})
	leader := c.Leader()
	node, third := (leader+1)%3, (leader+2)%3
	p := open(t, c.urls[node]+"#/leases?key=orders%2F7", desktop())
	p.awaitText(".now.held", "worker-1")
	c.Kill(third) // so that the election lasts
	c.Kill(leader)
	p.do("reload", chromedp.Reload())
	p.awaitText("#trouble", "This node is up, but has no quorum and no leader")
	p.awaitText("#summary", "1 of 3 nodes up")
	p.goTo("#/cluster?key=orders%2F7")
	p.awaitText(fmt.Sprintf(".members tbody tr:nth-child(%d)", node+1), "up, no quorum")
	p.awaitText(fmt.Sprintf(".members tbody tr:nth-child(%d)", third+1), "unreachable")
	p.awaitText(".tiles", "not compared")
	p.capture("no-quorum")
	c.Start(third)
	p.awaitText(".now.held", "worker-1")
	p.awaitText(".epochs", "current")
	p.await("it is fresh", isFresh)
}
