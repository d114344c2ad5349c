// Command counter counts each tenant's requests on the replica that owns the tenant.
//
// Start a cluster with "leasenode dev", and then several replicas, each with its own --addr. A request for
// /TENANT can go to any of them. The counts are in memory, so a tenant that moves starts again at 1.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
	"os/signal"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/holder/ondemand/httproute"
)

func main() {
	addr := flag.String("addr", "127.0.0.1:8081", "where clients and other replicas reach this one")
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

	// The router forwards each request to the replica that owns its tenant.
	router, err := httproute.New(replica, httproute.Config{})
	if err != nil {
		log.Fatal(err)
	}

	// This handler runs only on the owner. Its request is canceled if the lease is no longer held.
	count := func(w http.ResponseWriter, r *http.Request) {
		tenant := router.Route(r.Context())
		requests := tenant.State.Add(1)
		fmt.Fprintln(w, *addr, "epoch", tenant.Lease.Epoch(), "request", requests)
	}
	mux := http.NewServeMux()
	mux.Handle("/{tenant}", router.Handler(tenantKey, http.HandlerFunc(count)))

	listener, err := net.Listen("tcp", *addr)
	if err != nil {
		log.Fatal(err)
	}

	// Serve runs until a signal arrives, and then hands the tenants to the other replicas.
	server := &http.Server{Handler: mux, ReadTimeout: time.Minute}
	if err := router.Serve(ctx, server, listener); err != nil {
		log.Fatal(err)
	}
}

// tenantKey returns the lease key of a request's tenant.
func tenantKey(r *http.Request) string {
	return "tenants/" + r.PathValue("tenant")
}
