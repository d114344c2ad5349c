package integration_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/test/nodetest"
	"github.com/leasenode/leasenode/lease"
)

// TestMemoryOfUnreadResponses measures, with -binary, a node that is a process of its own: what it
// takes up for clients that send batches and read no answer, and what those do to the renewals of
// another client. It needs /proc.
func TestMemoryOfUnreadResponses(t *testing.T) {
	if *nodeBinary == "" {
		t.Skip("give -binary")
	}
	const leases, connections, each = lease.MaxBatchRenew, 10, 40 // 1.6 GB of answers
	p := startProcess(t)
	c, err := nodetest.Dial([]string{p.addr})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Close() }()
	acquireLarge(t, c, leases)
	t.Logf("%d leases with 4 KiB of attributes: %d MiB", leases, p.settled())
	batch := &leasepb.BatchRenewRequest{}
	for i := range leases {
		batch.Renewals = append(batch.Renewals, &leasepb.RenewRequest{Key: []byte(keyOf(i)), Owner: []byte("worker"), Epoch: 1, TtlMs: time.Hour.Milliseconds()})
	}
	ctx, cancel := context.WithCancel(t.Context())
	var sending sync.WaitGroup
	defer sending.Wait()
	defer cancel()
	for range connections {
		// With a window of its own, the client does not make it larger while it reads nothing.
		conn, err := grpc.NewClient("passthrough:///"+p.addr, append(callstream.DialOptions(), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithInitialWindowSize(64<<10))...)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = conn.Close() }()
		for range each {
			sending.Go(func() {
				stream, err := conn.NewStream(ctx, &grpc.StreamDesc{}, leasepb.LeaseService_BatchRenew_FullMethodName)
				if err == nil {
					_ = stream.SendMsg(batch)
				}
			})
		}
	}
	highest := make(chan int)
	go func() { highest <- p.highest(20 * time.Second) }()
	renewals, slowest := 0, time.Duration(0)
	for end := time.Now().Add(20 * time.Second); time.Now().Before(end); renewals++ {
		began := time.Now()
		if _, err := c.Renew(ctx, lease.RenewRequest{Key: keyOf(renewals % leases), Owner: "worker", Epoch: 1, TTL: time.Hour}); err != nil {
			t.Errorf("renewal %d: %v", renewals, err)
		}
		slowest = max(slowest, time.Since(began))
	}
	t.Logf("%d unread batches on %d connections: %d MiB at most; %d renewals of another client, the slowest in %v", connections*each, connections, <-highest, renewals, slowest.Round(time.Millisecond))
}

// acquireLarge acquires leases with nearly as many attributes as a record can have.
func acquireLarge(t *testing.T, c *client.Client, leases int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var acquiring sync.WaitGroup
	for i := range leases {
		acquiring.Go(func() {
			if _, err := c.Acquire(ctx, lease.AcquireRequest{Key: keyOf(i), Owner: "worker", TTL: time.Hour, Attributes: map[string]string{"a": strings.Repeat("x", 4000)}}); err != nil {
				t.Error(err)
			}
		})
	}
	acquiring.Wait()
	if t.Failed() {
		t.FailNow()
	}
}
