// Command tenants is a service that keeps notes for its users. README.md says how to try it.
//
//	tenants                  runs three replicas
//	tenants --replica 1      runs the first of them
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

// ttl is for how long nobody has the tenants of a replica that has died.
const ttl = 5 * time.Second

// settings are the flags.
type settings struct {
	endpoints, dir string
	port, replica  int
}

func main() {
	var s settings
	flag.StringVar(&s.endpoints, "endpoints", "127.0.0.1:7201,127.0.0.1:7202,127.0.0.1:7203", "client addresses of the cluster")
	flag.StringVar(&s.dir, "dir", "tenants-data", "folder for the bucket, which all replicas share, and for the databases")
	flag.IntVar(&s.port, "port", 8081, "port of the first replica; the others have the next ones")
	flag.IntVar(&s.replica, "replica", 0, "number of the only replica to run; 0 runs three, each as a process")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	run := s.serve
	if s.replica == 0 {
		run = s.startThree
	}
	err := run(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "tenants:", err)
		os.Exit(1)
	}
}

func (s settings) name() string   { return fmt.Sprintf("r%d", s.replica) }
func (s settings) listen() string { return fmt.Sprintf("127.0.0.1:%d", s.port+s.replica-1) }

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
	listener, err := net.Listen("tcp", s.listen())
	if err != nil {
		return err
	}
	return service.Run(ctx, listener, service.Config{
		Cluster: cluster, Bucket: bucket, Holder: holder.Config{Owner: s.name(), TTL: ttl}, Locate: s.locate,
	})
}

// secret is what the ids of tenants are derived with. Yours is a secret.
const secret = "32 bytes that everybody may know"

// locate derives everything from who the user is. A real service learns that from a login, and not from the URL.
func (s settings) locate(user string) (service.Place, error) {
	id, err := tenant.DeriveID([]byte(secret), tenant.Identity{Issuer: "https://login.example.com", Subject: user})
	if err != nil {
		return service.Place{}, err
	}
	t := tenant.Ref{Organization: "notes", Tenant: id}
	key, err := t.LeaseKey()
	if err != nil {
		return service.Place{}, err
	}
	dir, err := t.StateRoot(filepath.Join(s.dir, s.name()))
	return service.Place{Key: key, Dir: dir}, err
}
