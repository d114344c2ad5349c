package main

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/testcluster"
)

// fakeAPI serves discovery and a streaming list of one ConfigMap.
func fakeAPI(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	switch r.URL.Path {
	case "/api":
		fmt.Fprint(w, `{"versions":["v1"]}`)
	case "/apis":
		fmt.Fprint(w, `{}`)
	case "/api/v1":
		fmt.Fprint(w, `{"groupVersion":"v1","resources":[{"name":"configmaps","kind":"ConfigMap","namespaced":true}]}`)
	case "/api/v1/configmaps":
		const event = `{"type":%q,"object":{"apiVersion":"v1","kind":"ConfigMap","metadata":{"resourceVersion":"1",%s}}}`
		fmt.Fprintf(w, event, "ADDED", `"namespace":"default","name":"app"`)
		fmt.Fprintf(w, event, "BOOKMARK", `"annotations":{"k8s.io/initial-events-end":"true"}`)
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	default:
		http.NotFound(w, r)
	}
}

// Two replicas compete for the key "leader". Each stops itself in its first reconciliation, which then takes another
// 500 ms to return. The second replica must not start before that.
func TestStandbyReconcilesOnlyAfterTheLeaderHasStopped(t *testing.T) {
	api := httptest.NewServer(http.HandlerFunc(fakeAPI))
	defer api.Close()
	cluster := testcluster.New(t, 1)
	events := make(chan string, 100)
	var replicas sync.WaitGroup
	for _, owner := range []string{"a", "b"} {
		h, err := holder.New(cluster.Client(), holder.Config{Owner: owner, TTL: time.Minute})
		if err != nil {
			t.Fatal(err)
		}
		defer h.Close()
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		work := runManager(&rest.Config{Host: api.URL}, func(ctx context.Context, req reconcile.Request, epoch uint64) error {
			events <- fmt.Sprintf("start %s %d", req, epoch)
			stop()
			<-ctx.Done()
			time.Sleep(500 * time.Millisecond) // a reconciler that is slow to stop
			events <- fmt.Sprintf("end %d", epoch)
			return nil
		})
		replicas.Go(func() {
			if err := h.Run(ctx, "leader", work); err != nil {
				t.Error(err)
			}
		})
	}
	replicas.Wait()
	for _, want := range []string{"start default/app 1", "end 1", "start default/app 2", "end 2"} {
		if len(events) == 0 {
			t.Fatalf("missing event %q", want)
		}
		if got := <-events; got != want {
			t.Fatalf("got %q, want %q", got, want)
		}
	}
}
