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

// Each replica that owns the account begins with what the one before has published, and acknowledges a
// deposit once it is published, too.
func Example() {
	// A real program has client.Dial in place of this store in memory, and a directory that all replicas
	// mount, or a bucket.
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
		fmt.Println(l.Owner(), "begins with", balance)

		err = state.Publish(ctx, fmt.Append(nil, balance+5))
		if failed, ok := errors.AsType[*statestore.PublishError](err); ok && failed.Outcome != statestore.NotPublished {
			fmt.Println("the deposit may be there, or not") // say so, and let the client look later
		}
		if err != nil {
			return err
		}
		fmt.Println("deposited 5")
		return state.GarbageCollect(ctx) // the checkpoints that are not needed any more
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
	// replica-1 begins with 0
	// deposited 5
	// replica-2 begins with 5
	// deposited 5
}
