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
	epoch   uint64
	balance int
}

func (s *storage) loadEpoch() (uint64, error) { return s.epoch, nil }

func (s *storage) saveEpoch(epoch uint64) error {
	s.epoch = epoch
	return nil
}

// resource is the only user of its storage.
type resource struct {
	key     string // the key that protects it
	mu      sync.Mutex
	storage storage
}

func (r *resource) access(token guard.Token, readOrWrite func() error) error {
	if err := token.ValidateFor(r.key); err != nil {
		return err
	}
	r.mu.Lock() // until the access completes
	defer r.mu.Unlock()
	newest, err := r.storage.loadEpoch() // 0 if there is none
	if err != nil {
		return err
	}
	if err := token.CheckAgainst(newest); err != nil {
		return err
	}
	if token.Epoch > newest {
		if err := r.storage.saveEpoch(token.Epoch); err != nil { // durable
			return err
		}
	}
	return readOrWrite()
}

// A resource rejects a delayed write from a former owner, once the next has read or written.
func Example() {
	ctx := context.Background()
	store := leasetest.NewMemory(lease.NewSystemClock()) // in production, use client.Dial
	account := &resource{key: "accounts/7", storage: storage{balance: 100}}
	access := func(l *holder.Lease, readOrWrite func()) {
		err := account.access(guard.TokenOf(l), func() error {
			readOrWrite()
			return nil
		})
		if err != nil {
			fmt.Println(l.Owner(), "is too late:", err)
		}
	}

	var seenByFirst, seenBySecond int
	first := mustAcquire(ctx, store, "replica-1")
	access(first, func() { seenByFirst = account.storage.balance })
	_ = first.Release(ctx) // or the lease expires during a pause or partition
	second := mustAcquire(ctx, store, "replica-2")
	access(second, func() { seenBySecond = account.storage.balance })
	access(first, func() { account.storage.balance = seenByFirst - 10 }) // a delayed write
	access(second, func() { account.storage.balance = seenBySecond - 30 })
	fmt.Println("balance:", account.storage.balance)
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
// A new owner appends an empty record before it loads its state, so that no late one can follow what it has read.
func ExampleToken_CheckAgainst_log() {
	type record struct {
		token guard.Token // in the headers of the record
		value string
	}
	topic := []record{
		{guard.Token{Key: "orders/7", Epoch: 1}, "opened"},
		{guard.Token{Key: "orders/7", Epoch: 2}, ""},         // the new owner reads up to here
		{guard.Token{Key: "orders/7", Epoch: 1}, "canceled"}, // late
		{guard.Token{Key: "orders/7", Epoch: 2}, "paid"},
		{guard.Token{Key: "orders/7", Epoch: 2}, "shipped"},
	}
	newest := map[string]uint64{} // saved together with the reader's offset
	for _, r := range topic {
		if err := r.token.CheckAgainst(newest[r.token.Key]); err != nil {
			fmt.Println("ignored:", r.value)
			continue
		}
		newest[r.token.Key] = r.token.Epoch
		if r.value != "" {
			fmt.Println(r.value)
		}
	}
	// Output:
	// opened
	// ignored: canceled
	// paid
	// shipped
}
