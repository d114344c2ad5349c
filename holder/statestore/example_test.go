package statestore_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// Each owner restores its predecessor's checkpoint, and acknowledges a deposit only after
// publishing it.
func Example() {
	// In production, use client.Dial, and a shared directory or a bucket.
	var leases lease.Store = leasetest.NewMemory(lease.NewSystemClock())
	dir, err := os.MkdirTemp("", "example")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	objects, err := statestore.OpenDirectory(dir)
	if err != nil {
		log.Fatal(err)
	}

	own := func(ctx context.Context, l *holder.Lease) error {
		state, checkpoint, err := statestore.Open(ctx, objects, l)
		if err != nil {
			return err
		}
		balance := 0
		if checkpoint != nil {
			if _, err := fmt.Sscan(string(checkpoint), &balance); err != nil {
				return err
			}
		}
		fmt.Println(l.Owner(), "starts with", balance)

		err = state.Publish(ctx, fmt.Append(nil, balance+5))
		if failed, ok := errors.AsType[*statestore.PublishError](err); ok && failed.Outcome != statestore.NotPublished {
			fmt.Println("outcome unknown") // the client must check later
		}
		if err != nil {
			return err
		}
		fmt.Println("deposited 5")
		return state.GarbageCollect(ctx) // deletes old checkpoints
	}
	for _, owner := range []string{"replica-1", "replica-2"} {
		h, err := holder.New(leases, holder.Config{Owner: owner, TTL: 10 * time.Second})
		if err != nil {
			log.Fatal(err)
		}
		if err := h.Run(context.Background(), "accounts/7", own); err != nil {
			log.Print(err)
		}
		h.Close()
	}
	// Output:
	// replica-1 starts with 0
	// deposited 5
	// replica-2 starts with 5
	// deposited 5
}
