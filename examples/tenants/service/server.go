// Package service implements one replica of a note service. Each user is a tenant with its own
// SQLite database, served by the replica that holds the tenant's lease. Other replicas forward to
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
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/holder/ondemand/httproute"
	"github.com/leasenode/leasenode/holder/statestore"
)

const (
	// requestTimeout limits a request on the owner, even if the bucket is unreachable.
	requestTimeout = 5 * time.Second
	maxNoteBytes   = 64 << 10
)

// Config configures a replica.
type Config struct {
	Cluster ondemand.Store
	// Bucket is the same for all replicas.
	Bucket statestore.ObjectStore
	// Holder sets the replica's name and the TTL of its leases.
	Holder holder.Config
	// Dir is this replica's directory for its databases.
	Dir string
	// Key maps a user to the lease key of a tenant, or to "" if the user is invalid.
	Key func(user string) string
	// Advertise is the host and port that other replicas connect to. The default is the listener's.
	Advertise string
}

// Run serves on listener until ctx is done. It then drains requests and releases its tenants.
func Run(ctx context.Context, listener net.Listener, c Config) error {
	address := c.Advertise
	if address == "" {
		address = listener.Addr().String()
	}
	replica, err := ondemand.New(c.Cluster, ondemand.Config[tenant]{
		Service: "notes",
		Address: "http://" + address,
		Holder:  c.Holder,
		Start:   c.startTenant,
		Stop:    stopTenant,
	})
	if err != nil {
		return err
	}

	router, err := httproute.New(replica, httproute.Config{})
	if err != nil {
		return errors.Join(err, replica.Shutdown(ctx))
	}
	s := &server{router: router}
	key := func(r *http.Request) string { return c.Key(r.PathValue("user")) }
	mux := http.NewServeMux()
	mux.Handle("GET /{user}", router.Handler(key, http.HandlerFunc(s.list)))
	mux.Handle("PUT /{user}/{note}", router.Handler(key, http.HandlerFunc(s.write)))
	return router.Serve(ctx, &http.Server{Handler: mux, ReadTimeout: time.Minute}, listener)
}

// server handles the requests of the tenants that this replica owns.
type server struct{ router *httproute.Router[tenant] }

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

// operation uses a tenant's database. It returns the notes for the response, and whether it may have written.
type operation func(ctx context.Context, db *database, epoch uint64) (notes []Note, wrote bool, err error)

// respond runs use under the tenant's lease, and responds with the notes that it returns.
func (s *server) respond(w http.ResponseWriter, r *http.Request, use operation) {
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()
	route := s.router.Route(ctx)
	response := Response{Owner: route.Lease.Owner()}
	err := route.State.do(ctx, func(db *database, epoch uint64) (wrote bool, err error) {
		response.Notes, wrote, err = use(ctx, db, epoch)
		return wrote, err
	})
	if err != nil {
		http.Error(w, "outcome unknown, retry the request: "+err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(response) // a disconnected client retries
}
