// Command demo is one replica of a service that has twenty tenants, each of them served by one
// replica at a time. It shows what a program does with packages holder and holder/shards.
//
//	demo           serves its share of the tenants until SIGTERM
//	demo owners    prints which replica serves which tenants
//
// The environment says where the cluster is (LEASENODE_ENDPOINTS), what the replica is called
// (REPLICA), and which certificate it has, if any (LEASENODE_TLS_CERT and the like).
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/holder/shards"
	"github.com/leasenode/leasenode/lease"
)

const (
	tenantCount  = 20
	tenantPrefix = "tenants/"
	// settleTime is how long owners waits for every tenant to have an owner.
	settleTime = 15 * time.Second
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	log.SetFlags(log.Ltime)
	if err := run(ctx, os.Args[1:]); err != nil {
		log.Fatalln("demo:", err)
	}
}

func run(ctx context.Context, args []string) error {
	var options []client.Option
	if certificate := os.Getenv("LEASENODE_TLS_CERT"); certificate != "" {
		options = append(options, client.WithTLS(client.TLSFiles{Cert: certificate, Key: os.Getenv("LEASENODE_TLS_KEY"), CA: os.Getenv("LEASENODE_TLS_CA")}))
	}
	cluster, err := client.Dial(strings.Split(os.Getenv("LEASENODE_ENDPOINTS"), ","), options...)
	if err != nil {
		return fmt.Errorf("connect to the cluster: %w", err)
	}
	defer func() { _ = cluster.Close() }()
	switch {
	case len(args) == 0:
		return serveShare(ctx, cluster)
	case slices.Equal(args, []string{"owners"}):
		return printOwners(ctx, cluster)
	default:
		return errors.New("usage: demo [owners]")
	}
}

// serveShare is the life of a replica: it serves its share of the tenants until ctx ends, and
// then gives them back, so that others go on at once.
func serveShare(ctx context.Context, cluster *client.Client) error {
	replica, err := shards.New(cluster, shards.Config{
		Holder:       holder.Config{Owner: os.Getenv("REPLICA"), TTL: 10 * time.Second},
		MemberPrefix: "replicas/",
		Keys:         tenants(),
		Work:         serveTenant,
	})
	if err != nil {
		return fmt.Errorf("REPLICA: %w", err)
	}
	return replica.Run(ctx)
}

// serveTenant runs while this replica owns a tenant. A real one works here: before each write
// that has to be exclusive it calls l.Check, and it sends l.Epoch with the write, so that the
// resource can refuse an owner of the past.
func serveTenant(ctx context.Context, l *holder.Lease) error {
	log.Printf("serve %s, epoch %d", l.Key(), l.Epoch())
	<-ctx.Done()
	log.Printf("leave %s: %v", l.Key(), context.Cause(ctx))
	return context.Cause(ctx)
}

func tenants() []string {
	keys := make([]string, tenantCount)
	for i := range keys {
		keys[i] = fmt.Sprintf("%s%02d", tenantPrefix, i+1)
	}
	return keys
}

// printOwners prints a line for each replica, with the tenants that it owns. While some have
// no owner, as in the seconds after the start, it waits.
func printOwners(ctx context.Context, cluster *client.Client) error {
	ctx, cancel := context.WithTimeout(ctx, settleTime)
	defer cancel()
	for {
		page, err := cluster.List(ctx, lease.ListRequest{Prefix: tenantPrefix, Selection: lease.HeldOnly, PageSize: tenantCount})
		if err != nil {
			return err
		}
		if len(page.Results) == tenantCount {
			fmt.Print(byOwner(page.Results))
			return nil
		}
		select {
		case <-time.After(200 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("%d of %d tenants have no owner:\n%s", tenantCount-len(page.Results), tenantCount, byOwner(page.Results))
		}
	}
}

func byOwner(leases []lease.Result) string {
	owned := map[string][]string{}
	for _, l := range leases {
		owned[l.Record.Owner] = append(owned[l.Record.Owner], strings.TrimPrefix(l.Record.Key, tenantPrefix))
	}
	var lines []string
	for owner, names := range owned {
		lines = append(lines, fmt.Sprintf("%s owns %d: %s\n", owner, len(names), strings.Join(names, " ")))
	}
	slices.Sort(lines)
	return strings.Join(lines, "")
}
