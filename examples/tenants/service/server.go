// Package service is one replica of a service that keeps notes for its users. Each user is a tenant with a
// SQLite database of its own, which one replica has at a time: the owner of the tenant's lease. The others send
// clients there.
//
//	PUT /{user}/{note}   writes a note, once: to repeat the request does no harm
//	GET /{user}          returns all notes of the user
//
// An answer with code 200 is a promise: whatever happens to this replica, the next owner has the notes in it.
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
	// requestTimeout bounds a request, also while the cluster or the bucket cannot be reached.
	requestTimeout = 5 * time.Second
	maxNoteBytes   = 64 << 10
	// urlAttribute is the attribute of a lease that says where its owner serves.
	urlAttribute = "url"
)

// Config is what a replica is told.
type Config struct {
	Cluster lease.Store
	// Bucket is the same for all replicas.
	Bucket statestore.ObjectStore
	// Holder has the name of the replica and the ttl of its leases.
	Holder holder.Config
	// Locate says where the tenant of a user is.
	Locate func(user string) (Place, error)
}

// Run is the life of a replica: it answers at listener until ctx ends. Then it finishes the requests that it
// has, and hands its tenants over.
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
	return errors.Join(err, s.handOver(ctx))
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
	s.result(w, r, func(ctx context.Context, db *database, _ uint64) ([]Note, bool, error) {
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
	s.result(w, r, func(ctx context.Context, db *database, epoch uint64) ([]Note, bool, error) {
		name := r.PathValue("note")
		wrote, err := db.add(ctx, Note{Epoch: epoch, Name: name, Text: string(text)})
		if err != nil {
			return nil, wrote, err
		}
		notes, err := db.notes(ctx, name)
		return notes, wrote, err
	})
}

// Answer is the body of each answer with code 200.
type Answer struct {
	Owner string `json:"owner"` // the replica that has the tenant
	Notes []Note `json:"notes"`
}

// result runs use under the tenant's lease, and answers with the notes that it returns.
func (s *server) result(w http.ResponseWriter, r *http.Request, use func(context.Context, *database, uint64) ([]Note, bool, error)) {
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()
	t, err := s.tenantOf(r.PathValue("user"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	a := Answer{Owner: s.config.Holder.Owner}
	err = t.do(ctx, func(db *database, epoch uint64) (wrote bool, err error) {
		a.Notes, wrote, err = use(ctx, db, epoch)
		return wrote, err
	})
	if err != nil {
		s.reject(w, r, err)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(a) // a client that has gone repeats its request
}

// reject sends the client to the owner, or has it repeat the request later.
func (s *server) reject(w http.ResponseWriter, r *http.Request, err error) {
	if held, ok := errors.AsType[*lease.HeldError](err); ok {
		if url := held.Record.Attributes[urlAttribute]; url != "" && url != s.url {
			http.Redirect(w, r, url+r.URL.EscapedPath(), http.StatusTemporaryRedirect)
			return
		}
	}
	w.Header().Set("Retry-After", "1")
	http.Error(w, "Repeat the request: it may be done or not. "+err.Error(), http.StatusServiceUnavailable)
}

func (s *server) tenantOf(user string) (*tenant, error) {
	place, err := s.config.Locate(user)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.tenants[place.Key]
	if t == nil {
		t = &tenant{Place: place, holder: s.holder, bucket: s.config.Bucket, turn: make(chan struct{}, 1)}
		s.tenants[place.Key] = t
	}
	return t, nil
}

// handOver ships what was not shipped yet, and gives all leases back, so that others need not wait until they
// expire.
func (s *server) handOver(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var errs []error
	for _, t := range s.tenants {
		errs = append(errs, t.close(ctx))
	}
	return errors.Join(append(errs, s.holder.Shutdown(ctx))...)
}
