// Command counter counts each tenant's requests on the replica that owns the tenant, with package ondemand.
//
// Start a cluster with "leasenode dev", and then several replicas, each with its own --addr. A request for
// /TENANT can go to any of them, which redirects it to the owner:
//
//	curl --location 127.0.0.1:8081/acme
//
// The counts are in memory, so a tenant that moves starts again at 1.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"net/http"
	"os/signal"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/holder/ondemand"
)

func main() {
	addr := flag.String("addr", "127.0.0.1:8081", "where clients reach this replica")
	endpoints := flag.String("endpoints", "127.0.0.1:7201,127.0.0.1:7202,127.0.0.1:7203", "leasenode endpoints")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()

	cluster, err := client.Dial(strings.Split(*endpoints, ","))
	if err != nil {
		log.Fatal(err)
	}
	defer cluster.Close()

	// The replica acquires tenants on demand, and keeps a counter for each tenant that it owns.
	replica, err := ondemand.New(cluster, ondemand.Config[atomic.Int64]{
		Service: "counter",
		Address: "http://" + *addr,
	})
	if err != nil {
		log.Fatal(err)
	}

	mux := http.NewServeMux()
	mux.HandleFunc("/{tenant}", func(w http.ResponseWriter, r *http.Request) {
		if err := count(replica, w, r); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
	server := &http.Server{Addr: *addr, Handler: mux, ReadTimeout: time.Minute, WriteTimeout: time.Minute}
	go func() {
		if err := server.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
			log.Fatal(err)
		}
	}()
	<-ctx.Done()

	// Hand the tenants over, and keep redirecting until the other replicas have forgotten this address.
	ctx, cancel := context.WithTimeout(context.Background(), 25*time.Second)
	defer cancel()
	err = replica.Drain(ctx)
	time.Sleep(2 * ondemand.MaxAddressAge)
	if err := errors.Join(err, server.Shutdown(ctx), replica.Shutdown(ctx)); err != nil {
		log.Fatal(err)
	}
}

func count(replica *ondemand.Replica[atomic.Int64], w http.ResponseWriter, r *http.Request) error {
	ctx, cancel := context.WithTimeout(r.Context(), 30*time.Second)
	defer cancel()
	route, err := replica.Resolve(ctx, "counter/"+r.PathValue("tenant"))
	if err != nil {
		return err
	}
	defer route.Done()
	if route.Lease == nil {
		replica.Invalidate(route) // a client would not report an outdated address, so do not cache it
		http.Redirect(w, r, route.Address+r.URL.RequestURI(), http.StatusTemporaryRedirect)
		return nil
	}

	requests := route.State.Add(1)
	if err := route.Check(); err != nil { // the process may have been paused, and the tenant have a new owner
		return err
	}
	fmt.Fprintln(w, replica.Address(), "epoch", route.Lease.Epoch(), "request", requests)
	return nil
}
