package holder_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// Acquire a key, check the lease before each action, and release it.
func ExampleHolder_Acquire() {
	ctx := context.Background()
	store := leasetest.NewMemory(lease.NewSystemClock()) // in production, use client.Dial
	h, err := holder.New(store, holder.Config{Owner: "replica-1", TTL: 10 * time.Second})
	if err != nil {
		panic(err)
	}
	defer h.Close()

	l, err := h.Acquire(ctx, "tenants/acme")
	if held, ok := errors.AsType[*lease.HeldError](err); ok {
		fmt.Println("owned by", held.Record.Owner)
		return
	}
	if err != nil {
		panic(err)
	}
	defer func() { _ = l.Release(ctx) }()

	for _, request := range []string{"deposit 5", "withdraw 3"} {
		if err := l.Check(); err != nil {
			fmt.Println("no longer the owner:", err)
			return
		}
		fmt.Println(request, "with token", l.Epoch())
	}

	_, err = h.Acquire(ctx, "tenants/acme")
	fmt.Println(lease.CodeOf(err))
	// Output:
	// deposit 5 with token 1
	// withdraw 3 with token 1
	// LEASE_HELD
}

// Leader election: every replica calls Run, and the work runs in one at a time.
func ExampleHolder_Run() {
	store := leasetest.NewMemory(lease.NewSystemClock()) // in production, use client.Dial
	var replicas sync.WaitGroup
	for i := range 3 {
		replicas.Go(func() {
			h, err := holder.New(store, holder.Config{Owner: fmt.Sprintf("replica-%d", i), TTL: 10 * time.Second})
			if err != nil {
				panic(err)
			}
			defer h.Close()
			lead := func(ctx context.Context, l *holder.Lease) error {
				fmt.Println("leading with epoch", l.Epoch())
				return nil // real work runs until ctx ends
			}
			if err := h.Run(context.Background(), "scheduler/leader", lead, holder.WithReacquire()); err != nil {
				fmt.Println(err)
			}
		})
	}
	replicas.Wait()
	// Output:
	// leading with epoch 1
	// leading with epoch 2
	// leading with epoch 3
}

// One holder can own many keys, and renews them in batches. To rebalance keys as replicas join and
// leave, use package ondemand.
func ExampleHolder_shards() {
	ctx := context.Background()
	store := leasetest.NewMemory(lease.NewSystemClock()) // in production, use client.Dial
	var replicas []*holder.Holder
	for _, name := range []string{"replica-1", "replica-2"} {
		h := replica(store, name)
		defer h.Close()
		replicas = append(replicas, h)
	}
	// Each replica acquires free keys, up to its share.
	const shards, share = 16, 8
	for _, h := range replicas {
		var owned []*holder.Lease
		for shard := 0; shard < shards && len(owned) < share; shard++ {
			l, err := h.Acquire(ctx, fmt.Sprintf("shards/%02d", shard))
			switch lease.CodeOf(err) {
			case lease.CodeHeld:
				continue
			case "":
				owned = append(owned, l)
			default:
				panic(err)
			}
		}
		fmt.Println("from", owned[0].Key(), "to", owned[len(owned)-1].Key())
	}
	// Output:
	// from shards/00 to shards/07
	// from shards/08 to shards/15
}

// accounts simulates a database table:
//
//	CREATE TABLE accounts (id text PRIMARY KEY, balance int, token bigint)
type accounts struct {
	balance int
	token   uint64
}

// read simulates
//
//	UPDATE accounts SET token = $1 WHERE id = $2 AND token <= $1 RETURNING balance
//
// and reports whether a row was affected.
func (a *accounts) read(token uint64) (balance int, ok bool) {
	if a.token > token {
		return 0, false
	}
	a.token = token
	return a.balance, true
}

// write simulates
//
//	UPDATE accounts SET balance = $1 WHERE token = $2 AND id = $3
//
// and reports whether a row was affected.
func (a *accounts) write(balance int, token uint64) (ok bool) {
	if a.token != token {
		return false
	}
	a.balance = balance
	return true
}

// Use the epoch as a fencing token in reads and writes, so that a delayed write from a former owner has no effect.
// Package guard implements this for common resources.
func ExampleLease_Epoch_sqlTable() {
	ctx := context.Background()
	store := leasetest.NewMemory(lease.NewSystemClock()) // in production, use client.Dial
	table := accounts{balance: 100}
	read := func(l *holder.Lease) int {
		balance, ok := table.read(l.Epoch())
		if !ok {
			panic("no longer the owner")
		}
		return balance
	}
	write := func(l *holder.Lease, balance int) {
		if !table.write(balance, l.Epoch()) {
			fmt.Println(l.Owner(), "is no longer the owner: nothing was written")
			return
		}
		fmt.Println(l.Owner(), "wrote", table.balance)
	}

	h1 := replica(store, "replica-1")
	h2 := replica(store, "replica-2")
	defer h1.Close()
	defer h2.Close()
	first, _ := h1.Acquire(ctx, "accounts/7")
	seenByFirst := read(first)
	_ = first.Release(ctx) // or the lease expires during a pause or partition
	second, _ := h2.Acquire(ctx, "accounts/7")
	seenBySecond := read(second)
	write(first, seenByFirst-10) // a delayed write, which the second owner has not seen
	write(second, seenBySecond-30)
	// Output:
	// replica-1 is no longer the owner: nothing was written
	// replica-2 wrote 70
}

func replica(store lease.Store, owner string) *holder.Holder {
	h, err := holder.New(store, holder.Config{Owner: owner, TTL: 10 * time.Second})
	if err != nil {
		panic(err)
	}
	return h
}

// Limit a call to the time left on the lease, and exit if the work ignores its context.
func ExampleWithHardDeadline() {
	store := leasetest.NewMemory(lease.NewSystemClock()) // in production, use client.Dial
	h, err := holder.New(store, holder.Config{Owner: "replica-1", TTL: 10 * time.Second})
	if err != nil {
		panic(err)
	}
	defer h.Close()
	exit := holder.WithHardDeadline(func(l *holder.Lease) {
		panic(fmt.Sprintf("work on %s outlived its lease", l.Key())) // or os.Exit(1)
	})
	err = h.Run(context.Background(), "batch/nightly", func(ctx context.Context, l *holder.Lease) error {
		call, cancel := context.WithTimeout(ctx, l.Remaining())
		defer cancel()
		return call.Err()
	}, exit)
	fmt.Println(err)
	// Output: <nil>
}

// Shutdown releases all leases, so that the next owner need not wait for them to expire.
func ExampleHolder_Shutdown() {
	ctx := context.Background()
	store := leasetest.NewMemory(lease.NewSystemClock()) // in production, use client.Dial
	h, err := holder.New(store, holder.Config{Owner: "replica-1", TTL: 10 * time.Second})
	if err != nil {
		panic(err)
	}
	l, err := h.Await(ctx, "orders/7")
	if err != nil {
		panic(err)
	}
	err = h.Shutdown(ctx)
	if err != nil {
		panic(err)
	}
	fmt.Println("held:", l.Held(), "released:", h.Stats().Released)
	// Output: held: false released: 1
}

// A semaphore with two slots.
func ExampleWithSlots() {
	store := leasetest.NewMemory(lease.NewSystemClock()) // in production, use client.Dial
	h, err := holder.New(store, holder.Config{Owner: "replica-1", TTL: 10 * time.Second})
	if err != nil {
		panic(err)
	}
	defer h.Close()
	for range 3 {
		l, err := h.Acquire(context.Background(), "exports", holder.WithSlots(2))
		if err != nil {
			fmt.Println(lease.CodeOf(err))
			continue
		}
		fmt.Println(l.Key())
	}
	// Output:
	// exports/0
	// exports/1
	// LEASE_HELD
}
