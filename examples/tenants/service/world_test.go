package service_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/examples/tenants/service"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/statestore/statestoretest"
	"github.com/leasenode/leasenode/lease/leasetest"
)

const ttl = 10 * time.Second

// world is a cluster and a bucket, whose clock moves when a test says so.
type world struct {
	*testing.T
	clock  *leasetest.JumpingClock
	leases *leasetest.Memory
	bucket *statestoretest.Faulty
}

func newWorld(t *testing.T) *world {
	t.Parallel()
	clock := leasetest.NewJumpingClock(time.Now())
	return &world{t, clock, leasetest.NewMemory(clock), statestoretest.NewFaulty(statestoretest.NewMemory())}
}

// replica is one that runs.
type replica struct {
	*world
	url     string
	cluster *leasetest.Faulty // its way there
	stop    func()            // returns when it has handed its tenants over
}

func (w *world) start(name string) *replica {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		w.Fatal(err)
	}
	dir := w.TempDir()
	r := &replica{world: w, url: "http://" + listener.Addr().String(), cluster: leasetest.NewFaulty(w.leases)}
	ctx, cancel := context.WithCancel(w.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		err := service.Run(ctx, listener, service.Config{
			Cluster: r.cluster, Bucket: w.bucket, Holder: holder.Config{Owner: name, TTL: ttl, Clock: w.clock},
			Dir: dir, Key: func(user string) string { return "notes/" + user },
		})
		if err != nil {
			w.Errorf("%s: %v", name, err)
		}
	}()
	r.stop = func() { cancel(); <-ended }
	w.Cleanup(r.stop)
	return r
}

// ask returns the answer to a request, of whichever replica; or the code and the text of a rejection.
func (r *replica) ask(method, path string) string {
	r.Helper()
	return r.askWith(http.Header{}, method, path)
}

// askHere sends a request that is not forwarded.
func (r *replica) askHere(method, path string) string {
	r.Helper()
	return r.askWith(http.Header{"Leasenode-Forwarded": {"test"}}, method, path)
}

func (r *replica) askWith(header http.Header, method, path string) string {
	r.Helper()
	request, err := http.NewRequestWithContext(r.Context(), method, r.url+path, strings.NewReader("text"))
	if err != nil {
		r.Fatal(err)
	}
	request.Header = header
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		r.Fatal(err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		r.Fatal(err)
	}
	if response.StatusCode != http.StatusOK {
		return fmt.Sprintf("%d", response.StatusCode)
	}
	var result service.Response
	if err := json.Unmarshal(body, &result); err != nil {
		r.Fatalf("%s: %v", body, err)
	}
	text := result.Owner + ":"
	for _, note := range result.Notes {
		text += fmt.Sprintf(" %d=%s@%d", note.Number, note.Name, note.Epoch)
	}
	return text
}

func (w *world) want(got, want string) {
	w.Helper()
	if got != want {
		w.Fatalf("got %q, want %q", got, want)
	}
}
