package objectguard_test

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/holder/guard/guardtest"
	"github.com/leasenode/leasenode/holder/guard/objectguard"
)

// A new owner claims the object first. From then on what it has read is final. In a program, the
// tokens are guard.TokenOf(l), of leases, and the bucket is that of your store.
func ExampleGuard_Claim() {
	ctx := context.Background()
	g := objectguard.New(guardtest.NewBucket())
	first, second := guard.Token{Key: "orders/7", Epoch: 1}, guard.Token{Key: "orders/7", Epoch: 2}

	fmt.Println(g.Write(ctx, "orders/7", first, []byte("opened")))
	state, err := g.Claim(ctx, "orders/7", second)
	fmt.Println(string(state), err)
	fmt.Println(g.Write(ctx, "orders/7", first, []byte("cancelled"))) // it was on its way all the time
	fmt.Println(g.Write(ctx, "orders/7", second, append(state, ", paid"...)))
	// Output:
	// <nil>
	// opened <nil>
	// stale fencing token for "orders/7": epoch 1 is older than 2; the key has a new owner, stop writing
	// <nil>
}
