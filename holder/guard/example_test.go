package guard_test

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// storage stands in for a device or service that knows nothing about leases.
type storage struct {
	epoch uint64
	data  string
}

func (s *storage) loadEpoch() (uint64, error) { return s.epoch, nil }

func (s *storage) save(epoch uint64, data string) error {
	s.epoch = epoch
	s.data = data
	return nil
}

// resource is the only writer of its storage.
type resource struct {
	key     string // the key that protects it
	mu      sync.Mutex
	storage storage
}

func (r *resource) write(token guard.Token, data string) error {
	if err := token.ValidateFor(r.key); err != nil {
		return err
	}
	r.mu.Lock() // until the write completes
	defer r.mu.Unlock()
	newest, err := r.storage.loadEpoch() // 0 if there is none
	if err != nil {
		return err
	}
	if err := token.CheckAgainst(newest); err != nil {
		return err
	}
	return r.storage.save(token.Epoch, data) // atomic and durable
}

// A resource rejects a delayed write from a former owner.
func Example() {
	ctx := context.Background()
	store := leasetest.NewMemory(lease.NewSystemClock()) // in production, use client.Dial
	account := &resource{key: "accounts/7"}
	write := func(l *holder.Lease, balance string) {
		if err := account.write(guard.TokenOf(l), balance); err != nil {
			fmt.Println(l.Owner(), "is too late:", err)
		}
	}

	first := mustAcquire(ctx, store, "replica-1")
	write(first, "100")
	_ = first.Release(ctx) // or the lease expires during a pause or partition
	second := mustAcquire(ctx, store, "replica-2")
	write(second, "70")
	write(first, "120") // a delayed write
	fmt.Println("balance:", account.storage.data)
	// Output:
	// replica-1 is too late: stale fencing token for "accounts/7": epoch 1 is older than 2; the key has a new owner, stop writing
	// balance: 70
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
