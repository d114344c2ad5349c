package leasetest_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// Code that takes a [lease.Watcher] can use a Memory in its tests.
func ExampleMemory_Watch() {
	clock := leasetest.NewManualClock(time.Now())
	store := leasetest.NewMemory(clock)
	ctx := context.Background()
	_, _ = store.Acquire(ctx, lease.AcquireRequest{Key: "orders/7", Owner: "worker-1", TTL: time.Minute})

	for u, err := range store.Watch(ctx, lease.WatchRequest{Prefix: "orders/", Sync: true}) {
		if err != nil {
			fmt.Println(err)
			break
		}
		for _, r := range u.Records {
			fmt.Println(r.Key, "is held by", r.Owner)
		}
		if u.Synced {
			clock.Advance(time.Minute) // expire the lease
		}
		for _, e := range u.Events {
			fmt.Println(e.Record.Key, e.Kind, e.Record.Owner)
		}
		if len(u.Events) > 0 {
			break
		}
	}
	// Output:
	// orders/7 is held by worker-1
	// orders/7 expired worker-1
}

// A retry with the same request ID recovers a grant whose response was lost.
func ExampleFaulty() {
	store := leasetest.NewFaulty(leasetest.NewMemory(lease.NewSystemClock()))
	store.FailNext(leasetest.Acquire, leasetest.Fault{LoseResponse: true})
	req := lease.AcquireRequest{Key: "orders/7", Owner: "worker-1", TTL: time.Minute, RequestID: "request-1"}

	_, err := store.Acquire(context.Background(), req)
	fmt.Println("outcome unknown:", errors.Is(err, lease.ErrOutcomeUnknown))
	result, err := store.Acquire(context.Background(), req)
	fmt.Println("epoch:", result.Record.Epoch, "error:", err)
	// Output:
	// outcome unknown: true
	// epoch: 1 error: <nil>
}
