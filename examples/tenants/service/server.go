// Package service implements one replica of a note service. Each user is a tenant with its own
// SQLite database, served by the replica that holds the tenant's lease. Other replicas redirect to
// it.
//
//	PUT /{user}/{note}   creates a note; safe to retry
//	GET /{user}          returns all of the user's notes
//
// A 200 response guarantees that every later owner has the notes it contains.
//
// Start reading at tenant.do, in tenant.go.
package service

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/lease"
)

const (
	// requestTimeout limits a request, even if the cluster or the bucket is unreachable.
	requestTimeout = 5 * time.Second
	maxNoteBytes   = 64 << 10
	// urlAttribute is the lease attribute that holds the owner's URL.
	urlAttribute = "url"
)

// Config configures a replica.
type Config struct {
	Cluster lease.Store
	// Bucket is the same for all replicas.
	Bucket statestore.ObjectStore
	// Holder sets the replica's name and the TTL of its leases.
	Holder holder.Config
	// Locate maps a user to a tenant.
	Locate func(user string) (Location, error)
}

// Run serves on listener until ctx is done. It then drains requests and releases its tenants.
func Run(ctx context.Context, listener net.Listener, c Config) error {
	url := "http://" + listener.Addr().String()
	c.Holder.Attributes = map[string]string{urlAttribute: url}
	h, err := holder.New(c.Cluster, c.Holder)
	if err != nil {
		return err
	}
	defer h.Close()
	s := &server{config: c, url: url, holder: h, tenants: map[string]*tenant{}}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{user}", s.list)
	mux.HandleFunc("PUT /{user}/{note}", s.write)
	web := &http.Server{Handler: mux, ReadTimeout: requestTimeout}
	served := make(chan error, 1)
	go func() { served <- web.Serve(listener) }()
	select {
	case err := <-served:
		return err
	case <-ctx.Done():
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*requestTimeout)
	defer cancel()
	err = web.Shutdown(ctx)
	<-served
	return errors.Join(err, s.shutdown(ctx))
}

// server is one replica.
type server struct {
	config Config
	url    string // where clients reach it
	holder *holder.Holder

	mu      sync.Mutex
	tenants map[string]*tenant // by key
}

func (s *server) list(w http.ResponseWriter, r *http.Request) {
	s.respond(w, r, func(ctx context.Context, db *database, _ uint64) ([]Note, bool, error) {
		notes, err := db.notes(ctx, "")
		return notes, false, err
	})
}

func (s *server) write(w http.ResponseWriter, r *http.Request) {
	text, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxNoteBytes))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	s.respond(w, r, func(ctx context.Context, db *database, epoch uint64) ([]Note, bool, error) {
		name := r.PathValue("note")
		wrote, err := db.add(ctx, Note{Epoch: epoch, Name: name, Text: string(text)})
		if err != nil {
			return nil, wrote, err
		}
		notes, err := db.notes(ctx, name)
		return notes, wrote, err
	})
}

// Response is the body of a 200 response.
type Response struct {
	Owner string `json:"owner"` // the replica that owns the tenant
	Notes []Note `json:"notes"`
}

// respond runs use under the tenant's lease, and responds with the notes that it returns.
func (s *server) respond(w http.ResponseWriter, r *http.Request, use func(context.Context, *database, uint64) ([]Note, bool, error)) {
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()
	t, err := s.tenantOf(r.PathValue("user"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	a := Response{Owner: s.config.Holder.Owner}
	err = t.do(ctx, func(db *database, epoch uint64) (wrote bool, err error) {
		a.Notes, wrote, err = use(ctx, db, epoch)
		return wrote, err
	})
	if err != nil {
		s.reject(w, r, err)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(a) // a disconnected client retries
}

// reject redirects the client to the owner, or responds with 503 so that it retries.
func (s *server) reject(w http.ResponseWriter, r *http.Request, err error) {
	if held, ok := errors.AsType[*lease.HeldError](err); ok {
		if url := held.Record.Attributes[urlAttribute]; url != "" && url != s.url {
			http.Redirect(w, r, url+r.URL.EscapedPath(), http.StatusTemporaryRedirect)
			return
		}
	}
	w.Header().Set("Retry-After", "1")
	http.Error(w, "outcome unknown, retry the request: "+err.Error(), http.StatusServiceUnavailable)
}

func (s *server) tenantOf(user string) (*tenant, error) {
	location, err := s.config.Locate(user)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.tenants[location.Key]
	if t == nil {
		t = &tenant{Location: location, holder: s.holder, bucket: s.config.Bucket, sem: make(chan struct{}, 1)}
		s.tenants[location.Key] = t
	}
	return t, nil
}

// shutdown publishes pending writes and releases all leases, so that other replicas need not wait
// for them to expire.
func (s *server) shutdown(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var errs []error
	for _, t := range s.tenants {
		errs = append(errs, t.close(ctx))
	}
	return errors.Join(append(errs, s.holder.Shutdown(ctx))...)
}
