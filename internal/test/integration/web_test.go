package integration_test

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/node"
)

// object is what a request is answered with.
type object map[string]any

// text returns the part of o at path, as text; "" if there is none.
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

// ask makes a request with a body, or without one if that is empty, and returns the answer with its status.
func ask(t *testing.T, url, body string) (int, object) {
	t.Helper()
	method := http.MethodGet
	if body != "" {
		method = http.MethodPost
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	transport := &http.Transport{}
	defer transport.CloseIdleConnections()
	result, err := transport.RoundTrip(request)
	if err != nil {
		t.Fatal(err)
	}
	defer result.Body.Close()
	data, err := io.ReadAll(result.Body)
	if err != nil {
		t.Fatal(err)
	}
	var o object
	if err := json.Unmarshal(data, &o); err != nil || !strings.HasSuffix(string(data), "}\n") {
		t.Fatalf("%s %s: %q: %v", url, body, data, err)
	}
	return result.StatusCode, o
}

// byHTTP returns the store that a node serves by HTTP.
func byHTTP(t testing.TB, addr string) webStore {
	transport := &http.Transport{}
	t.Cleanup(transport.CloseIdleConnections)
	return webStore{"http://" + addr, &http.Client{Transport: transport}}
}

// TestConformanceByHTTP runs the suites that any store has to pass through a follower, by HTTP.
func TestConformanceByHTTP(t *testing.T) {
	if testing.Short() {
		t.Skip("TestLeasesByHTTP takes a lease through its life, and the tests of clients do the rest")
	}
	t.Parallel()
	c := newCluster(t, 3)
	c.stopClock()
	c.change = func(_ *node.Config, deps *node.Deps) { deps.EventLog = eventlog.Limits{Events: keptEvents} }
	addrs := c.APIs
	c.startAll()
	store := byHTTP(t, addrs[(c.leader()+1)%3])
	subject := leasetest.Subject{Store: store, Watcher: store, Advance: c.advance, Compact: c.compacter(store)}
	for name, run := range map[string]func(context.Context, leasetest.Subject) []leasetest.Failure{"as a store": leasetest.Run, "as a watcher": leasetest.RunWatch} {
		t.Run(name, func(t *testing.T) {
			for _, failure := range run(c.within(10*time.Minute), subject) { // three times that of gRPC
				t.Errorf("%s: %v", failure.Check, failure.Err)
			}
		})
	}
}

// TestLeasesByHTTP takes a lease through its life at different nodes, while another one tells of it.
func TestLeasesByHTTP(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	addrs := c.APIs
	c.startAll()
	leader := c.leader()
	at := func(i int, path string) string { return "http://" + addrs[(leader+i)%3] + path }
	expect := func(what string, got, want any) {
		t.Helper()
		if got != want {
			t.Errorf("%s: %v, want %v", what, got, want)
		}
	}
	events := watchWeb(t, at(1, "/v1/watch?prefix=orders/&sync=true"))
	first := <-events
	expect("the listing is complete", first.text("synced"), "true")

	code, held := ask(t, at(1, "/v1/acquire"), `{"key": "orders/ü", "owner": "a", "ttl_ms": 60000, "attributes": {"v": "1"}}`)
	expect("acquire", code, http.StatusOK)
	expect("epoch", held.text("epoch"), "1")
	expect("attribute", held.text("attributes", "v"), "1")
	expect("leader", held.text("leader", "id"), c.Peers[leader].ID)
	event := <-events
	for event.text("events") == "[]" { // it tells the position
		event = <-events
	}
	if text := event.text("events"); !strings.Contains(text, `"event":"acquired"`) || !strings.Contains(text, `"key":"orders/ü"`) {
		t.Errorf("watch: %v", event)
	}
	code, rejected := ask(t, at(2, "/v1/acquire"), `{"key": "orders/ü", "owner": "b", "ttl_ms": 60000}`)
	expect("acquire what is held", code, http.StatusConflict)
	expect("reason", rejected.text("error", "reason"), "LEASE_HELD")
	expect("who has it", rejected.text("error", "record", "owner"), "a")

	code, _ = ask(t, at(0, "/v1/renew"), `{"key": "orders/ü", "owner": "a", "epoch": "1", "ttl_ms": 90000}`)
	expect("renew", code, http.StatusOK)
	_, read := ask(t, at(1, "/v1/lease?key=orders/%C3%BC"), "")
	expect("owner", read.text("owner"), "a")
	code, released := ask(t, at(2, "/v1/release"), `{"key": "orders/ü", "owner": "a", "epoch": "1"}`)
	expect("release", code, http.StatusOK)
	expect("remaining", released.text("remaining_ms"), "0")
	code, lost := ask(t, at(1, "/v1/renew"), `{"key": "orders/ü", "owner": "a", "epoch": "1", "ttl_ms": 90000}`)
	expect("renew what is over", code, http.StatusConflict)
	expect("reason", lost.text("error", "reason"), "LEASE_LOST")
	_, listed := ask(t, at(1, "/v1/leases?prefix=orders/&held_only=true"), "")
	expect("leases", listed.text("leases"), "[]")
	_, status := ask(t, at(1, "/v1/status"), "")
	expect("leader", status.text("leader"), c.Peers[leader].ID)
}

// beginWatch returns the events of a watch that has begun, until ctx ends. One that cannot begin, as
// when the leader is slow to answer, has the status 200, too, and a failure as its only event.
func beginWatch(ctx context.Context, t testing.TB, client *http.Client, url string) (events io.Reader) {
	t.Helper()
	polltest.Eventually(t, time.Minute, "a watch begins", func() bool {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		if err != nil {
			t.Fatal(err)
		}
		result, err := client.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = result.Body.Close() })
		if kind := result.Header.Get("Content-Type"); kind != "text/event-stream" || result.StatusCode != http.StatusOK {
			t.Fatalf("%s is answered with %s and %s", url, result.Status, kind)
		}
		body := bufio.NewReader(result.Body)
		head, err := body.ReadString('{')
		events = io.MultiReader(strings.NewReader(head), body)
		return err == nil && !strings.Contains(head, "event: failure")
	})
	return events
}

// watchWeb returns the messages of a watch, until the test ends.
func watchWeb(t *testing.T, url string) <-chan object {
	t.Helper()
	events := beginWatch(t.Context(), t, &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}, url)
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
				t.Errorf("%q: %v", data, err)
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
