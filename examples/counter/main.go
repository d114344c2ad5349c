// Command counter counts each tenant's requests on the replica that owns the tenant.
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

	cluster := must(client.Dial(strings.Split(*endpoints, ",")))
	defer cluster.Close()
	replica := must(ondemand.New(cluster, ondemand.Config[atomic.Int64]{Service: "counter", Address: "http://" + *addr}))
	router := must(httproute.New(replica, httproute.Config{}))

	key := func(r *http.Request) string { return "tenants/" + r.PathValue("tenant") }
	mux := http.NewServeMux()
	mux.Handle("/{tenant}", router.Handler(key, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		tenant := router.Route(r.Context()) // only the owner gets here; the context ends at the fence
		fmt.Fprintln(w, *addr, "epoch", tenant.Lease.Epoch(), "request", tenant.State.Add(1))
	})))
	if err := router.Serve(ctx, &http.Server{Handler: mux, ReadTimeout: time.Minute}, must(net.Listen("tcp", *addr))); err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
