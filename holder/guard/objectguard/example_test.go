package objectguard_test

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/holder/guard/guardtest"
	"github.com/leasenode/leasenode/holder/guard/objectguard"
)

// A new owner claims the object first, so that former owners cannot change what it has read. In
// production, use your own bucket and guard.TokenOf(l).
func ExampleGuard_Claim() {
	ctx := context.Background()
	g := objectguard.New(guardtest.NewBucket())
	first, second := guard.Token{Key: "orders/7", Epoch: 1}, guard.Token{Key: "orders/7", Epoch: 2}

	fmt.Println(g.Write(ctx, "orders/7", first, []byte("opened")))
	state, err := g.Claim(ctx, "orders/7", second)
	fmt.Println(string(state), err)
	fmt.Println(g.Write(ctx, "orders/7", first, []byte("canceled"))) // a delayed write
	fmt.Println(g.Write(ctx, "orders/7", second, append(state, ", paid"...)))
	// Output:
	// <nil>
	// opened <nil>
	// stale fencing token for "orders/7": epoch 1 is older than 2; the key has a new owner, stop writing
	// <nil>
}
