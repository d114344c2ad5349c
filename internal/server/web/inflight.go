package web

import (
	"context"
	"fmt"
	"net/http"
	"sync"

	"github.com/leasenode/leasenode/lease"
)

// requests tracks the requests in flight.
type requests struct {
	stopping context.Context
	stop     context.CancelFunc

	mu     sync.Mutex
	closed bool
	active sync.WaitGroup
}

func newRequests() *requests {
	r := &requests{}
	r.stopping, r.stop = context.WithCancel(context.Background())
	return r
}

// add reports whether a request may start. If so, the caller must call active.Done.
func (r *requests) add() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.closed {
		r.active.Add(1)
	}
	return !r.closed
}

// close cancels the requests in flight, waits for them, and rejects new ones.
func (r *requests) close() {
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()
	r.stop()
	r.active.Wait()
}

// counted returns a handler that serves next until r is closed.
func (r *requests) counted(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		admitted := r.add()
		if !admitted {
			writeFailure(w, request, fmt.Errorf("this node is shutting down, try another: %w", lease.ErrUnavailable))
			return
		}
		defer r.active.Done()
		ctx, cancel := context.WithCancel(request.Context())
		defer cancel()
		stop := context.AfterFunc(r.stopping, cancel)
		defer stop()
		next.ServeHTTP(w, request.WithContext(ctx))
	})
}
