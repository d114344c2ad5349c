// Command tenants is an example service that stores notes for its users. See README.md.
//
//	tenants                                     runs three replicas
//	tenants --name r1 --listen 127.0.0.1:8081   runs only the first
package main

import (
	"context"
	"flag"
	"fmt"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/examples/tenants/service"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/lease/tenant"
)

// settings are the flags.
type settings struct {
	endpoints string
	dir       string
	port      int
	name      string
	listen    string
	advertise string
	ttl       time.Duration
}

func main() {
	var s settings
	flag.StringVar(&s.endpoints, "endpoints", "127.0.0.1:7201,127.0.0.1:7202,127.0.0.1:7203", "leasenode endpoints")
	flag.StringVar(&s.dir, "dir", "tenants-data", "directory for the shared bucket and the databases")
	flag.IntVar(&s.port, "port", 8081, "port of the first replica; the others use the following ports")
	flag.StringVar(&s.name, "name", "", "run one replica with this name (default: run three, as child processes)")
	flag.StringVar(&s.listen, "listen", "127.0.0.1:8081", "with --name, the address to listen on")
	flag.StringVar(&s.advertise, "advertise", "",
		"with --name, the address that other replicas connect to (default: --listen)")
	flag.DurationVar(&s.ttl, "ttl", 10*time.Second,
		"lease TTL: how long the tenants of a crashed replica are unavailable")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	var err error
	if s.name == "" {
		err = s.startReplicas(ctx)
	} else {
		err = s.serve(ctx)
	}

	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "tenants:", err)
		os.Exit(1)
	}
}

// serve runs one replica until ctx ends.
func (s settings) serve(ctx context.Context) error {
	cluster, err := client.Dial(strings.Split(s.endpoints, ","))
	if err != nil {
		return err
	}
	defer cluster.Close()

	dir := filepath.Join(s.dir, "bucket")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	bucket, err := statestore.OpenDirectory(dir)
	if err != nil {
		return err
	}

	listener, err := net.Listen("tcp", s.listen)
	if err != nil {
		return err
	}
	return service.Run(ctx, listener, service.Config{
		Cluster:   cluster,
		Bucket:    bucket,
		Holder:    holder.Config{Owner: s.name, TTL: s.ttl},
		Dir:       filepath.Join(s.dir, s.name),
		Key:       leaseKey,
		Advertise: s.advertise,
	})
}

// secret is the key that tenant IDs are derived with. In production, load it from a secret store.
const secret = "32 bytes that everybody may know"

// leaseKey derives a user's lease key. A real service authenticates the user instead of trusting
// the URL.
func leaseKey(user string) string {
	id, err := tenant.DeriveID([]byte(secret), tenant.Identity{Issuer: "https://login.example.com", Subject: user})
	if err != nil {
		return ""
	}
	ref := tenant.Ref{Organization: "notes", Tenant: id}
	key, _ := ref.LeaseKey() // both parts are valid
	return key
}
