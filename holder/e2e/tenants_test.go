package e2e_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

// This file is the program that service_test.go runs as each replica. It owns tenants until SIGTERM, and prints lines
// that the test checks. Each owner writes to a shared "resource", which rejects writes with an outdated epoch.

// resourceVariable names the directory of the resource. If it is set, the test binary runs tenantsMain.
const resourceVariable = "LEASENODE_E2E_RESOURCE"

// tenants is the number of tenants of each kind.
const tenants = 20

// The key prefixes of the two kinds of tenants.
const (
	contended = "contended/" // every replica tries to acquire all of them
	listed    = "listed/"    // package ondemand spreads them evenly over the replicas
)

func tenantKeys(prefix string) []string {
	keys := make([]string, tenants)
	for i := range keys {
		keys[i] = fmt.Sprintf("%s%02d", prefix, i)
	}
	return keys
}

// tenantService runs a replica that owns tenants.
func tenantService(endpoints string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	go func() { // exit with the test
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(1)
	}()
	ttl, err := time.ParseDuration(os.Getenv(ttlVariable))
	if err != nil {
		return err
	}
	client, err := client.Dial(strings.Split(endpoints, ","))
	if err != nil {
		return err
	}
	defer client.Close()
	config := holder.Config{Owner: os.Getenv(ownerVariable), TTL: ttl}
	h, err := holder.New(client, config)
	if err != nil {
		return err
	}
	defer h.Close()
	tenant := tenant{resource: reporter.NewFileResource(os.Getenv(resourceVariable))}
	replica, err := ondemand.New(client, ondemand.Config[struct{}]{
		Holder: config, Keys: tenantKeys(listed),
		Work: func(ctx context.Context, l *holder.Lease, _ *struct{}) error { return tenant.work(ctx, l) },
	})
	if err != nil {
		return err
	}
	fmt.Println("ready")

	// Compete for the contended tenants.
	var wg sync.WaitGroup
	errs := make(chan error, tenants+2)
	for _, key := range tenantKeys(contended) {
		wg.Go(func() {
			if err := h.Run(context.WithoutCancel(ctx), key, tenant.work, holder.WithReacquire()); err != nil && ctx.Err() == nil {
				errs <- err
			}
		})
	}

	// At SIGTERM, release both kinds of tenants concurrently.
	<-ctx.Done()
	shutdownCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), waitTimeout)
	defer cancel()
	wg.Go(func() { errs <- replica.Shutdown(shutdownCtx) })
	errs <- h.Shutdown(shutdownCtx)
	wg.Wait()
	close(errs)
	for err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

// tenant runs the work of each tenant.
type tenant struct{ resource *reporter.FileResource }

// sampleInterval is how often an owner reports that it holds its lease.
const sampleInterval = 100 * time.Millisecond

// work writes to the resource until the lease ends. After each successful Check, it prints "held KEY EPOCH FROM UNTIL",
// with the times just before and after that Check. It prints "wrong" if the resource rejects a lease that is still
// held.
func (t tenant) work(ctx context.Context, l *holder.Lease) error {
	tick := time.NewTicker(sampleInterval)
	defer tick.Stop()
	for {
		before := reporter.Now()
		if err := l.Check(); err != nil {
			return err
		}
		fmt.Printf("held %s %d %d %d\n", l.Key(), l.Epoch(), before, reporter.Now())
		written, err := t.resource.Write(reporter.Write{Holder: l.Owner(), Key: l.Key(), Token: l.Epoch()})
		switch {
		case errors.Is(err, reporter.ErrBusy):
		case err != nil:
			return err
		case !written.Accepted && l.Check() == nil:
			fmt.Printf("wrong %s %d is held, and the resource has seen a later token\n", l.Key(), l.Epoch())
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// tenantsMain runs tenantService and prints its result.
func tenantsMain(endpoints string) {
	if err := tenantService(endpoints); err != nil {
		fmt.Println("failed", err)
		os.Exit(1)
	}
	fmt.Println("stopped")
}
