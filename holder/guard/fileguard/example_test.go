package fileguard_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/holder/guard/fileguard"
)

// Store the tokens in a directory next to the data. In production, pass guard.TokenOf(l).
func ExampleGuard_Do() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "orders")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(dir)
	g, err := fileguard.Open(filepath.Join(dir, "guard"))
	if err != nil {
		panic(err)
	}
	save := func(epoch uint64, text string) error {
		return g.Do(ctx, guard.Token{Key: "orders/7", Epoch: epoch}, func(context.Context) error {
			return os.WriteFile(filepath.Join(dir, "7.json"), []byte(text), 0o600)
		})
	}
	fmt.Println(save(2, `{"state":"paid"}`))
	fmt.Println(save(1, `{"state":"open"}`))
	text, err := os.ReadFile(filepath.Join(dir, "7.json"))
	fmt.Println(string(text), err)
	// Output:
	// <nil>
	// stale fencing token for "orders/7": epoch 1 is older than 2; the key has a new owner, stop writing
	// {"state":"paid"} <nil>
}
