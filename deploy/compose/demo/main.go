// Command demo is one replica of a service with twenty tenants, each served by one replica at a
// time. It demonstrates packages holder and holder/ondemand.
//
//	demo           serves its share of the tenants until SIGTERM
//	demo owners    prints which replica serves which tenants
//
// It is configured by LEASENODE_ENDPOINTS, REPLICA (the owner name) and, optionally,
// LEASENODE_TLS_CERT, LEASENODE_TLS_KEY and LEASENODE_TLS_CA.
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
	"github.com/leasenode/leasenode/holder/ondemand"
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

// serveShare serves this replica's share of the tenants until ctx is canceled. It then hands
// them to the other replicas.
func serveShare(ctx context.Context, cluster *client.Client) error {
	replica, err := ondemand.New(cluster, ondemand.Config[struct{}]{
		Service: "demo",
		Holder:  holder.Config{Owner: os.Getenv("REPLICA"), TTL: 10 * time.Second},
		Keys:    tenants(),
		Work:    serveTenant,
	})
	if err != nil {
		return fmt.Errorf("REPLICA: %w", err)
	}
	<-ctx.Done()
	return replica.Shutdown(ctx)
}

// serveTenant runs while this replica owns a tenant. A real service calls l.Check before each
// exclusive write and sends l.Epoch with it, so that the resource can reject a former owner.
func serveTenant(ctx context.Context, l *holder.Lease, _ *struct{}) error {
	log.Printf("serving %s, epoch %d", l.Key(), l.Epoch())
	<-ctx.Done()
	log.Printf("stopped serving %s: %v", l.Key(), context.Cause(ctx))
	return context.Cause(ctx)
}

func tenants() []string {
	keys := make([]string, tenantCount)
	for i := range keys {
		keys[i] = fmt.Sprintf("%s%02d", tenantPrefix, i+1)
	}
	return keys
}

// printOwners waits until every tenant has an owner, then prints each replica's tenants.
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
