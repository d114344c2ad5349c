package guard_test

import (
	"context"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/holder/guard/guardtest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// A guard rejects a delayed write from a former owner. This one is in memory; fileguard, sqlguard
// and objectguard store tokens with the data.
func Example() {
	ctx := context.Background()
	store := leasetest.NewMemory(lease.NewSystemClock()) // in production, use client.Dial
	resource := guardtest.NewMemory()
	write := func(l *holder.Lease, balance int) {
		err := resource.Do(ctx, guard.TokenOf(l), func(context.Context) error {
			fmt.Println(l.Owner(), "writes", balance)
			return nil
		})
		if err != nil {
			fmt.Println(l.Owner(), "is too late:", err)
		}
	}

	first := mustAcquire(ctx, store, "replica-1")
	write(first, 100)
	_ = first.Release(ctx) // or the lease expires during a pause or partition
	second := mustAcquire(ctx, store, "replica-2")
	write(second, 70)
	write(first, 120) // a delayed write
	// Output:
	// replica-1 writes 100
	// replica-2 writes 70
	// replica-1 is too late: stale fencing token for "accounts/7": epoch 1 is older than 2; the key has a new owner, stop writing
}

func mustAcquire(ctx context.Context, store lease.Store, owner string) *holder.Lease {
	h, err := holder.New(store, holder.Config{Owner: owner, TTL: 10 * time.Second})
	if err != nil {
		panic(err)
	}
	l, err := h.Acquire(ctx, "accounts/7")
	if err != nil {
		panic(err)
	}
	return l
}

// To guard a log that accepts any write, such as a Kafka topic, store the writer's token in each
// record and check it in the readers. They all see the same order, so they ignore the same records.
func ExampleToken_CheckAgainst_log() {
	type record struct {
		token guard.Token // in the headers of the record
		value string
	}
	topic := []record{
		{guard.Token{Key: "orders/7", Epoch: 1}, "opened"},
		{guard.Token{Key: "orders/7", Epoch: 2}, "paid"},
		{guard.Token{Key: "orders/7", Epoch: 1}, "canceled"}, // late
		{guard.Token{Key: "orders/7", Epoch: 2}, "shipped"},
	}
	newest := map[string]uint64{} // saved together with the reader's offset
	for _, r := range topic {
		if err := r.token.CheckAgainst(newest[r.token.Key]); err != nil {
			fmt.Println("ignored:", r.value)
			continue
		}
		newest[r.token.Key] = r.token.Epoch
		fmt.Println(r.value)
	}
	// Output:
	// opened
	// paid
	// ignored: canceled
	// shipped
}
