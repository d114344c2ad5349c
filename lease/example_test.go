package lease_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// A key has one owner at a time, and each grant has a higher epoch.
func ExampleStore() {
	ctx := context.Background()
	store := leasetest.NewMemory(lease.NewSystemClock()) // in production, use client.Dial

	first, err := store.Acquire(ctx, lease.AcquireRequest{Key: "orders/7", Owner: "a", TTL: time.Minute})
	if err != nil {
		panic(err)
	}
	fmt.Println("a has epoch", first.Record.Epoch)

	request := lease.AcquireRequest{Key: "orders/7", Owner: "b", TTL: time.Minute}
	_, err = store.Acquire(ctx, request)
	if held, ok := errors.AsType[*lease.HeldError](err); ok {
		fmt.Println("held by", held.Record.Owner)
	}

	_, err = store.Release(ctx, lease.ReleaseRequest{Key: "orders/7", Owner: "a", Epoch: first.Record.Epoch})
	if err != nil {
		panic(err)
	}
	second, err := store.Acquire(ctx, request)
	if err != nil {
		panic(err)
	}
	fmt.Println("b has epoch", second.Record.Epoch)
	// Output:
	// a has epoch 1
	// held by a
	// b has epoch 2
}

// With Sync, a watch lists the current records before it streams events.
func ExampleWatcher() {
	ctx := context.Background()
	store := leasetest.NewMemory(lease.NewSystemClock()) // in production, use client.Dial
	_, err := store.Acquire(ctx, lease.AcquireRequest{Key: "orders/7", Owner: "a", TTL: time.Minute})
	if err != nil {
		panic(err)
	}

	for update, err := range store.Watch(ctx, lease.WatchRequest{Prefix: "orders/", Sync: true}) {
		if err != nil {
			panic(err)
		}
		for _, record := range update.Records {
			fmt.Println(record.Key, record.Owner)
		}
		if update.Synced {
			break // keep reading to receive update.Events
		}
	}
	// Output: orders/7 a
}

func ExampleCodeOf() {
	store := leasetest.NewMemory(lease.NewSystemClock())
	_, err := store.Get(context.Background(), lease.GetRequest{})
	err = fmt.Errorf("start worker: %w", err)
	fmt.Println(lease.CodeOf(err))
	fmt.Println(err)
	// Output:
	// INVALID
	// start worker: key is empty: it must be 1 to 512 bytes
}
