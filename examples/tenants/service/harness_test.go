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
	"github.com/leasenode/leasenode/internal/base/hop"
	"github.com/leasenode/leasenode/lease/leasetest"
)

const ttl = 10 * time.Second

// harness is what the replicas of a test share: an in-memory lease store, a bucket, and a clock that the test moves.
type harness struct {
	*testing.T
	clock  *leasetest.JumpingClock
	leases *leasetest.Memory
	bucket *statestoretest.Faulty
}

func newHarness(t *testing.T) *harness {
	t.Parallel()
	clock := leasetest.NewJumpingClock(time.Now())
	return &harness{t, clock, leasetest.NewMemory(clock), statestoretest.NewFaulty(statestoretest.NewMemory())}
}

// replica is a running instance of the service.
type replica struct {
	*harness
	name    string
	url     string
	cluster *leasetest.Faulty // its connection to the lease store
	stop    func()            // returns after it has released its tenants
}

func (w *harness) start(name string) *replica {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		w.Fatal(err)
	}
	dir := w.TempDir()
	r := &replica{harness: w, name: name, url: "http://" + listener.Addr().String(), cluster: leasetest.NewFaulty(w.leases)}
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

// send returns the status code of the response if that is not 200. Otherwise it returns the owner and its notes, in the
// form "OWNER: NUMBER=NAME@EPOCH ...".
func (r *replica) send(method, path string) string {
	r.Helper()
	return r.sendPrepared(func(*http.Request) {}, method, path)
}

// sendLocal is like send, but marks the request as already forwarded to r, so r does not forward it to another replica.
func (r *replica) sendLocal(method, path string) string {
	r.Helper()
	to := hop.Destination{Key: "notes/" + strings.Split(path, "/")[1], Address: r.url, Owner: r.name}
	return r.sendPrepared(func(request *http.Request) { hop.Mark(request, to) }, method, path)
}

func (r *replica) sendPrepared(prepare func(*http.Request), method, path string) string {
	r.Helper()
	request, err := http.NewRequestWithContext(r.Context(), method, r.url+path, strings.NewReader("text"))
	if err != nil {
		r.Fatal(err)
	}
	prepare(request)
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

func (w *harness) want(got, want string) {
	w.Helper()
	if got != want {
		w.Fatalf("got %q, want %q", got, want)
	}
}
