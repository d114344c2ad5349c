package shards_test

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/shards"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// Two replicas share eight tenants. When one stops, the other takes over.
func Example() {
	store := leasetest.NewMemory(lease.NewSystemClock()) // in production, use client.Dial
	tenants := []string{"acme", "bolt", "core", "dash", "echo", "flux", "gate", "hive"}

	var working sync.Map // the tenants that have an owner
	work := func(ctx context.Context, l *holder.Lease) error {
		// Real work checks the lease and passes the epoch to the resource:
		//	for { if err := l.Check(); err != nil { return err }; write(ctx, l.Epoch()) }
		working.Store(l.Key(), l.Owner())
		defer working.Delete(l.Key())
		<-ctx.Done() // the key moves, the lease is fenced, or the replica stops
		return context.Cause(ctx)
	}
	owners := func(keys int) map[any]int { // waits until that many keys are owned
		for {
			n, by := 0, map[any]int{}
			working.Range(func(_, owner any) bool { n++; by[owner]++; return true })
			if n == keys && (len(by) == 2 || by["replica-2"] == keys) {
				return by
			}
			time.Sleep(10 * time.Millisecond)
		}
	}

	start := func(name string) (stop func()) {
		replica, err := shards.New(store, shards.Config{
			Holder:       holder.Config{Owner: name, TTL: 10 * time.Second, Attributes: map[string]string{"addr": name + ":8080"}},
			MemberPrefix: "tenants-service/members/",
			Keys:         tenants,
			Work:         work,
		})
		if err != nil {
			panic(err)
		}
		ctx, cancel := context.WithCancel(context.Background()) // or signal.NotifyContext
		done := make(chan error)
		go func() { done <- replica.Run(ctx) }()
		return func() {
			cancel()
			fmt.Println(name, "stops:", <-done)
		}
	}
	stop1, stop2 := start("replica-1"), start("replica-2")
	fmt.Println(owners(8))
	stop1()
	fmt.Println(owners(8))
	stop2()
	// Output:
	// map[replica-1:4 replica-2:4]
	// replica-1 stops: <nil>
	// map[replica-2:8]
	// replica-2 stops: <nil>
}
