package integration_test

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/conformance"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// object is a decoded JSON response.
type object map[string]any

// text returns the value at path as text, or "" if its parent is missing.
func (o object) text(path ...string) string {
	var at any = map[string]any(o)
	for _, name := range path {
		inner, ok := at.(map[string]any)
		if !ok {
			return ""
		}
		at = inner[name]
	}
	if text, ok := at.(string); ok {
		return text
	}
	data, _ := json.Marshal(at) // it was JSON
	return string(data)
}

// send sends a POST request, or a GET if body is empty, and returns the status and the response.
func (c *cluster) send(url, body string) (int, object) {
	t := c.t
	t.Helper()
	method := http.MethodGet
	if body != "" {
		method = http.MethodPost
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	require.NoError(t, err)
	result, err := c.transport(nil).RoundTrip(request)
	require.NoError(t, err)
	defer result.Body.Close()
	data, err := io.ReadAll(result.Body)
	require.NoError(t, err)
	var o object
	if err := json.Unmarshal(data, &o); err != nil || !strings.HasSuffix(string(data), "}\n") {
		t.Fatalf("%s %s: response = %q, %v, want a JSON object and a newline", url, body, data, err)
	}
	return result.StatusCode, o
}

// plainHTTPStore returns an HTTP client for node i, without TLS.
func (c *cluster) plainHTTPStore(i int) webStore {
	return webStore{"http://" + c.APIs[i], c.httpClient()}
}

// The conformance suites run against a follower's HTTP API.
func TestConformanceOverHTTP(t *testing.T) {
	testsize.Full(t, "takes three times as long as over gRPC")
	t.Parallel()
	runConformance(t, 3, func(c *cluster) conformance.Subject {
		store := c.plainHTTPStore((c.leader() + 1) % 3)
		return conformance.Subject{Store: store, Watcher: store}
	})
}

// The requests go to different nodes, while a follower serves a watch.
func TestHTTPLeaseLifecycle(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		addrs := c.APIs
		c.startAll()
		leader := c.leader()
		// Here node 0 is the leader, and 1 and 2 are the followers.
		nodeURL := func(i int, path string) string { return "http://" + addrs[(leader+i)%3] + path }
		events := c.watchWeb(nodeURL(1, "/v1/watch?prefix=orders/&sync=true"))
		first := <-events
		assert.Equal(t, "true", first.text("synced"), "the listing is complete")

		code, held := c.send(
			nodeURL(1, "/v1/acquire"),
			`{"key": "orders/ü", "owner": "a", "ttl_ms": 60000, "attributes": {"v": "1"}}`,
		)
		assert.Equal(t, http.StatusOK, code, "acquire")
		assert.Equal(t, "1", held.text("epoch"), "epoch")
		assert.Equal(t, "1", held.text("attributes", "v"), "attribute")
		assert.Equal(t, c.Peers[leader].ID, held.text("leader", "id"), "leader")
		event := <-events
		for event.text("events") == "[]" { // a progress update
			event = <-events
		}
		text := event.text("events")
		if !strings.Contains(text, `"event":"acquired"`) || !strings.Contains(text, `"key":"orders/ü"`) {
			t.Errorf("watch update = %v, want an acquired event for orders/ü", event)
		}
		code, rejected := c.send(nodeURL(2, "/v1/acquire"), `{"key": "orders/ü", "owner": "b", "ttl_ms": 60000}`)
		assert.Equal(t, http.StatusConflict, code, "acquire of a held key")
		assert.Equal(t, "LEASE_HELD", rejected.text("error", "reason"), "reason")
		assert.Equal(t, "a", rejected.text("error", "record", "owner"), "current owner")

		code, _ = c.send(nodeURL(0, "/v1/renew"), `{"key": "orders/ü", "owner": "a", "epoch": "1", "ttl_ms": 90000}`)
		assert.Equal(t, http.StatusOK, code, "renew")
		_, read := c.send(nodeURL(1, "/v1/lease?key=orders/%C3%BC"), "")
		assert.Equal(t, "a", read.text("owner"), "owner")
		code, released := c.send(nodeURL(2, "/v1/release"), `{"key": "orders/ü", "owner": "a", "epoch": "1"}`)
		assert.Equal(t, http.StatusOK, code, "release")
		assert.Equal(t, "0", released.text("remaining_ms"), "remaining")
		code, lost := c.send(nodeURL(1, "/v1/renew"), `{"key": "orders/ü", "owner": "a", "epoch": "1", "ttl_ms": 90000}`)
		assert.Equal(t, http.StatusConflict, code, "renewal after release")
		assert.Equal(t, "LEASE_LOST", lost.text("error", "reason"), "reason")
		_, listed := c.send(nodeURL(1, "/v1/leases?prefix=orders/&held_only=true"), "")
		assert.Equal(t, "[]", listed.text("leases"), "leases")
		_, status := c.send(nodeURL(1, "/v1/status"), "")
		assert.Equal(t, c.Peers[leader].ID, status.text("leader"), "leader")
	})
}

// beginWatch returns the event stream of a watch, until ctx is done. It retries a watch that fails to
// start, which has status 200 and a single failure event.
func beginWatch(ctx context.Context, t testing.TB, client *http.Client, url string) (events io.Reader) {
	t.Helper()
	polltest.Eventually(t, time.Minute, "a watch begins", func() bool {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		require.NoError(t, err)
		result, err := client.Do(request)
		require.NoError(t, err)
		t.Cleanup(func() { _ = result.Body.Close() })
		kind := result.Header.Get("Content-Type")
		if kind != "text/event-stream" || result.StatusCode != http.StatusOK {
			t.Fatalf("GET %s = %s, %s, want an event stream", url, result.Status, kind)
		}
		body := bufio.NewReader(result.Body)
		// The first event's type precedes its JSON. Read that far, and put the text back for the caller.
		head, err := body.ReadString('{')
		events = io.MultiReader(strings.NewReader(head), body)
		return err == nil && !strings.Contains(head, "event: failure")
	})
	return events
}

// watchWeb returns the messages of a watch, until the test ends.
func (c *cluster) watchWeb(url string) <-chan object {
	t := c.t
	t.Helper()
	events := beginWatch(t.Context(), t, c.httpClient(), url)
	messages := make(chan object)
	go func() {
		defer close(messages)
		for lines := bufio.NewScanner(events); lines.Scan(); {
			data, ok := strings.CutPrefix(lines.Text(), "data: ")
			if !ok {
				continue
			}
			var o object
			if err := json.Unmarshal([]byte(data), &o); err != nil {
				t.Errorf("decoding watch update %q: %v", data, err)
			}
			select {
			case messages <- o:
			case <-t.Context().Done():
				return
			}
		}
	}()
	return messages
}

func TestWebUIIsServedOnTheAPIPort(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		addrs := c.APIs
		c.startAll()
		c.leader()
		for _, addr := range addrs {
			result, err := c.httpClient().Get("http://" + addr + "/")
			require.NoError(t, err)
			_ = result.Body.Close()
			kind := result.Header.Get("Content-Type")
			if result.StatusCode != http.StatusOK || !strings.HasPrefix(kind, "text/html") {
				t.Errorf("GET / on %s = %s, %s, want 200 and text/html", addr, result.Status, kind)
			}
		}
	})
}

// To prevent DNS rebinding, a node checks the Host header. It accepts its machine's name, an IP address, its advertised
// name at any port, and AllowedHosts. An "open" page, such as the liveness probe, is served under any name.
func TestForeignHostsAreRejected(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		metrics := c.Reserve()
		web := c.APIs[0]
		c.configure = func(cfg *node.Config, _ *node.Deps) {
			cfg.MetricsAddr = metrics
			cfg.AllowedHosts = []string{"leases.example"}
			cfg.APIListen = cfg.APIAddr
			cfg.APIAddr = "n1:7201"
		}
		c.startAll()
		hostname, _ := os.Hostname()
		for host, allowed := range map[string]bool{
			hostname:          true,
			"10.0.0.1:80":     true,
			"n1:7301":         true,
			"Leases.Example.": true,
			"evil.example":    false,
			"n1.evil.example": false,
		} {
			for page, open := range map[string]bool{
				web + "/":                 false,
				web + "/v1/status":        false,
				metrics + "/metrics":      false,
				metrics + "/debug/pprof/": false,
				metrics + "/livez":        true,
			} {
				request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+page, nil)
				require.NoError(t, err)
				request.Host = host
				request.Close = true
				response, err := c.httpClient().Do(request)
				require.NoError(t, err)
				_ = response.Body.Close()
				if (response.StatusCode == http.StatusOK) != (allowed || open) {
					t.Errorf("GET %s with host %s = %s, want 200 exactly if allowed (%v) or open (%v)",
						page, host, response.Status, allowed, open)
				}
			}
		}
	})
}

// BenchmarkReadByHTTP compares HTTP with gRPC, for client and node together. A stale read is local, so
// the protocol dominates its cost.
func BenchmarkReadByHTTP(b *testing.B) {
	c := newRealCluster(b, 1)
	c.startAll()
	for _, protocol := range []struct {
		name  string
		store lease.Store
	}{{"gRPC", c.dial()}, {"HTTP", c.plainHTTPStore(0)}} {
		b.Run(protocol.name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				_, err := protocol.store.Get(b.Context(), lease.GetRequest{Key: "orders/7", Consistency: lease.Stale})
				if err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
